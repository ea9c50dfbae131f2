"""The files that `sidelock certs` writes."""

import ssl


class Certificates:
    """`operator` names the certificate with which a test calls nodes, unless it chooses another."""

    def __init__(self, directory, operator):
        self.directory, self.operator, self.ca = directory, operator, f"{directory}/ca.pem"

    def flags(self, who=None):
        certificate, key = self._files(who)
        return ["--tls-cert", certificate, "--tls-key", key, "--tls-ca", self.ca]

    def environment(self, who=None):
        certificate, key = self._files(who)
        return {"SIDELOCK_TLS_CERT": certificate, "SIDELOCK_TLS_KEY": key, "SIDELOCK_TLS_CA": self.ca}

    def context(self, who=None):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.ca)
        context.load_cert_chain(*self._files(who))
        return context

    def _files(self, who):
        stem = f"{self.directory}/{who or self.operator}"
        return f"{stem}.pem", f"{stem}-key.pem"
