"""Advice for the programmer: warnings, and the fixes of a node's errors in Python's terms."""

import inspect
import re
import warnings

from .errors import UsageWarning

BY_CODE = {
    "KV-ACC-002": "pass a valid token or credential to Client as token or token_file; 'kvnode user' creates them",
    "KV-TLS-007": "pass a credential to Client as token, or the ring's CA as ca_file, and no endpoint with http://",
    "KV-TLS-008": "pass a valid client certificate from the ring's CA as cert_file and key_file",
}
PHRASES = {
    "reads with --stale need": "get_stale needs",
    "(--max-age)": "(max_age)",
    "'kvnode history KEY --collection NAME'": "history(key)",
    "'kvnode index list'": "indexes()",
    "'kvnode put KEY VALUE'": "put(key, value)",
    "'kvnode watch PREFIX --initial'": "watch(prefix, with_values=True)",
    "--skip-changed": "skip_changed=True",
    "--partial to undo": "partial=True to undo",
}
NEW_WATCH = re.compile(r"kvnode watch --(every-change|collections) .* --initial", re.DOTALL)
PERMISSION_DENIED = "KV-ACC-003"
OWN_COLLECTION = re.compile(r"""^(the user's keys are in a collection, so) add --collection=("[^"]*"|[^\s";]+);""")


def for_python(code: str, fix: str) -> str:
    """Replaces the command line's options. Advice for an administrator holds for every client, and stays."""
    if code == PERMISSION_DENIED:
        # The rest is a command with the user's own text.
        return OWN_COLLECTION.sub(lambda found: f"{found[1]} use collection({_unquote(found[2])!r});", fix)
    option = ", whole_transactions=True" if "--every-change --whole-transactions" in fix else ""
    fix = NEW_WATCH.sub(f"watch_changes(prefix, with_values=True{option})", fix)
    for phrase, replacement in PHRASES.items():
        fix = fix.replace(phrase, replacement)
    return BY_CODE.get(code, fix)


def _unquote(word: str) -> str:
    """Reads a word that a node has quoted for a shell."""
    if not word.startswith("$'"):
        return word.strip('"')
    unescaped = re.sub(rb"\\([0-3][0-7]{2})", lambda octal: bytes([int(octal[1], 8)]), word[2:-1].encode())
    return unescaped.decode(errors="replace")


def warn(text: str) -> None:
    """Issues a warning for the line of the program that has called the package."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith(f"{__package__}."):
        frame, level = frame.f_back, level + 1
    warnings.warn(text, UsageWarning, stacklevel=level)
