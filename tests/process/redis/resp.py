"""A Redis client that shows the types of replies, which libraries hide."""

import socket


class Client:
    def __init__(self, address):
        host, port = address.split(":")
        with socket.create_connection((host, int(port)), timeout=120) as connection:
            self.stream = connection.makefile("rwb")

    def close(self):
        self.stream.close()

    def call(self, *words):
        return self.pipeline([words])[0]

    def pipeline(self, commands):
        """Sends all commands before it reads a reply."""
        for words in commands:
            parts = [str(word).encode("latin-1") for word in words]
            self.stream.write(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in parts))
        self.stream.flush()
        return [self.reply() for _ in commands]

    def reply(self):
        """Returns the character of the type, and the content."""
        line = self.stream.readline().decode("latin-1")
        assert line, "the server has closed the connection"
        kind, rest = line[0], line[1:-2]
        if kind == ":":
            return kind, int(rest)
        if rest == "-1":
            return kind, None
        if kind in "$=":
            return kind, self.stream.read(int(rest) + 2)[:-2].decode("latin-1")
        if kind in "*>%":
            return kind, [self.reply() for _ in range(int(rest) * (2 if kind == "%" else 1))]
        return kind, rest
