"""The token or credential, and the TLS files. Files are read when needed, so that they can be replaced at any time."""

import base64
import codecs
import contextlib
import os
import re
import ssl
import zlib
from pathlib import Path
from typing import NamedTuple

from ._advice import BY_CODE
from .errors import AccessDeniedError

FilePath = str | os.PathLike[str]

TOKEN = re.compile(r"[!-~]+")
# `docker --env-file` and similar tools leave the quotes around a value.
QUOTED = re.compile(r"""(["'])((?:(?!\1).)*)\1""")
# docs/design/secret-format.md describes both.
CREDENTIAL = re.compile(r"kvnode-credential-\d+\..{40}")
SECRET = re.compile(r"kvnode-secret-\d+\..{40}")


class Login(NamedTuple):
    """A token, and the concatenated DER certificates of the CAs if it came in a credential."""

    token: str
    authorities: bytes


def parse_login(text: str) -> Login:
    """Reads a token or a credential. No error repeats any part of it."""
    text = text.strip()
    if quoted := QUOTED.fullmatch(text):
        text = quoted[2].strip()
    if SECRET.search(text):
        raise ValueError("the token is the ring's secret; use the output of 'kvnode user add --credential'")
    if not TOKEN.fullmatch(text):
        raise ValueError("the token is empty, or is not one word of ASCII; use the output of 'kvnode user add'")
    # A plain token is sent without TLS, so nothing that contains a credential may pass for one.
    if not CREDENTIAL.search(text):
        return Login(text, b"")
    if not CREDENTIAL.match(text):
        raise ValueError("there is other text before the credential; pass only the credential")
    body, _, checksum = text.rpartition(".")
    if checksum != f"{zlib.crc32(body.encode()):08x}":
        raise ValueError("the credential is incomplete or was changed; pass the whole line")
    kind, token, *authorities = body.split(".")
    if kind != "kvnode-credential-1" or not authorities:
        raise ValueError("the credential was written by a newer version of kvnode; upgrade this client")
    return Login(token, b"".join(base64.urlsafe_b64decode(each + "==") for each in authorities))


def _read_text(path: Path) -> str:
    """Follows a byte order mark, which PowerShell writes. It raises no decoding error, which would hold the token."""
    data = path.read_bytes()
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16", "replace")
    return data.removeprefix(codecs.BOM_UTF8).decode("latin-1")


class Credentials:
    """How a client proves who it is, and whom it trusts."""

    def __init__(
        self,
        token: str | None,
        token_file: FilePath | None,
        ca_file: FilePath | None,
        cert_file: FilePath | None,
        key_file: FilePath | None,
    ) -> None:
        if token is not None and token_file is not None:
            raise ValueError("pass either token or token_file")
        if key_file is not None and cert_file is None:
            raise ValueError("key_file needs a cert_file")
        self._token_file, self._ca_file, self._cert_file, self._key_file = (
            None if path is None else Path(path).absolute() for path in (token_file, ca_file, cert_file, key_file)
        )
        if self._token_file is not None:
            token = _read_text(self._token_file)
        self._login = None if token is None else parse_login(token)
        has_credential = self._login is not None and bool(self._login.authorities)
        self.uses_tls = has_credential or ca_file is not None or cert_file is not None
        if self.uses_tls:
            self.tls_context()

    def _current_login(self) -> Login | None:
        """The last one stays in use while its file is missing, empty or incomplete."""
        if self._token_file is not None:
            with contextlib.suppress(OSError, ValueError):
                self._login = parse_login(_read_text(self._token_file))
        return self._login

    def headers(self) -> str:
        """Returns the header lines of a call."""
        login = self._current_login()
        return "" if login is None else f"Authorization: Bearer {login.token}\r\n"

    def tls_context(self) -> ssl.SSLContext:
        """Returns the settings for a new connection, which verify the node's certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        login = self._current_login()
        files = "the CAs of the credential"
        try:
            if login is not None and login.authorities:
                context.load_verify_locations(cadata=login.authorities)
                # The second name asks for the certificate from the secret, if the node has several.
                context.set_alpn_protocols(["http/1.1", "kvnode-secret"])
                # A secret issues server certificates only to its ring's nodes. Another CA may issue them to anyone.
                context.check_hostname = self._ca_file is not None
            elif self._ca_file is None:
                context.load_default_certs()
            if self._ca_file is not None:
                files = f"{self._ca_file}"
                context.load_verify_locations(self._ca_file)
            if self._cert_file is not None:
                files = f"{self._cert_file} with the key in {self._key_file or self._cert_file}"
                # Without a password, OpenSSL would ask for one on the terminal.
                context.load_cert_chain(self._cert_file, self._key_file, password="")
        except OSError as error:
            fix = "pass readable PEM files, and the certificate's own key without a passphrase"
            raise AccessDeniedError("KV-TLS-009", f"cannot load {files}", str(error), fix) from error
        return context


def tls_error(node: str, error: ssl.SSLError) -> AccessDeniedError | None:
    """Explains why one side has refused the other. Returns None if the connection merely broke."""
    reason = getattr(error, "reason", None) or ""
    if isinstance(error, ssl.SSLCertVerificationError):
        # These are OpenSSL's X509_V_ERR numbers.
        wrong_name = ("KV-TLS-003", "connect by a name or an address that the node's certificate contains")
        code, fix = {
            9: ("KV-TLS-002", "check the clocks of this machine and of the one that issued the certificate"),
            10: ("KV-TLS-001", "renew the node's certificate"),
            62: wrong_name,
            64: wrong_name,
        }.get(error.verify_code, ("KV-TLS-005", "pass a current credential as token, or the ring's CA as ca_file"))
    elif "ALERT" in reason and any(word in reason for word in ("CERTIFICATE", "UNKNOWN_CA", "DECRYPT_ERROR")):
        code, fix = "KV-TLS-008", BY_CODE["KV-TLS-008"]
    elif reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        code, fix = "KV-TLS-006", "start the node with certificates, or connect to it with http://"
    else:
        return None
    return AccessDeniedError(code, f"no secure connection to {node}", str(error), fix)
