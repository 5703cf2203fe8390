"""The token and the TLS files. Files are read when they are needed, so that they can be replaced at any time."""

import os
import re
import ssl
from pathlib import Path

from .errors import AccessDeniedError

FilePath = str | os.PathLike[str]

TOKEN = re.compile(r"[!-~]+")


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
            token = self._token_file.read_text("latin-1")
        self._token = None if token is None else token.strip()
        if self._token is not None and not TOKEN.fullmatch(self._token):
            raise ValueError("the token is empty, or is not one word of ASCII; use the output of 'kvnode user add'")
        self.has_tls_files = ca_file is not None or cert_file is not None
        if self.has_tls_files:
            self.tls_context()

    def headers(self) -> dict[str, str]:
        """Returns the headers of a call. The last token stays in use while its file is missing or empty."""
        if self._token_file is not None:
            try:
                token = self._token_file.read_text("latin-1").strip()
            except OSError:
                token = ""
            if TOKEN.fullmatch(token):
                self._token = token
        return {} if self._token is None else {"Authorization": f"Bearer {self._token}"}

    def tls_context(self) -> ssl.SSLContext:
        """Returns the settings for a new connection. They verify the node's certificate and its name."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        files = f"{self._ca_file}"
        try:
            if self._ca_file is None:
                context.load_default_certs()
            else:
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
        }.get(error.verify_code, ("KV-TLS-005", "pass the certificate of the ring's CA as ca_file"))
    elif "ALERT" in reason and any(word in reason for word in ("CERTIFICATE", "UNKNOWN_CA", "DECRYPT_ERROR")):
        code, fix = "KV-TLS-008", "pass a valid client certificate from the ring's CA as cert_file and key_file"
    elif reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        code, fix = "KV-TLS-006", "start the node with certificates, or connect to it with http://"
    else:
        return None
    return AccessDeniedError(code, f"no secure connection to {node}", str(error), fix)
