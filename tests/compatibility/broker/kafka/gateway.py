"""Puts TLS and SCRAM-SHA-512 in front of Tansu, whose memory storage cannot be given a user.

Arguments: the port to listen on, and the broker's address. The password is "right".
"""

import hashlib
import hmac
import socket
import socketserver
import ssl
import struct
import subprocess
import sys
from base64 import b64encode

HOST, PORT, TARGET = "127.0.0.1", int(sys.argv[1]), int(sys.argv[2].split(":")[1])
HANDSHAKE, API_VERSIONS, AUTHENTICATE, AUTHENTICATION_FAILED = 17, 18, 36, 58
SALTED = hashlib.pbkdf2_hmac("sha512", b"right", b"salt", 4096)


def sized(size, data):
    return struct.pack(size, len(data)) + data


def frames(connection):
    stream = connection.makefile("rb")
    while size := stream.read(4):
        yield stream.read(int.from_bytes(size, "big"))


def sign(key, text):
    return hmac.digest(key, text, "sha512")


class Session(socketserver.BaseRequestHandler):
    exchange, is_known = None, False

    def handle(self):
        client = tls.wrap_socket(self.request, server_side=True)
        broker = socket.create_connection((HOST, TARGET))
        answers = frames(broker)
        for request in frames(client):
            api, _, number, name_length = struct.unpack(">hh4sh", request[:10])
            if api == HANDSHAKE:
                answer = number + struct.pack(">hi", 0, 1) + sized(">h", b"SCRAM-SHA-512")
            elif api == AUTHENTICATE:
                code, reason, data = self.scram(request[14 + name_length :])
                answer = number + struct.pack(">h", code) + sized(">h", reason) + sized(">i", data)
                answer += bytes(8)  # the session does not expire
            else:
                assert self.is_known or api == API_VERSIONS
                broker.sendall(sized(">i", request))
                # The client must come back here for each broker that an answer names.
                addresses = (HOST.encode() + struct.pack(">i", port) for port in (TARGET, PORT))
                answer = next(answers).replace(*addresses)
            client.sendall(sized(">i", answer))

    def scram(self, message):
        if not self.exchange:
            challenge = b"r=%sx,s=%s,i=4096" % (message.split(b",r=")[1], b64encode(b"salt"))
            self.exchange = [message.removeprefix(b"n,,"), challenge]
            return 0, b"", challenge
        last, proof = message.split(b",p=")
        text, key = b",".join([*self.exchange, last]), sign(SALTED, b"Client Key")
        signature = sign(hashlib.sha512(key).digest(), text)
        self.is_known = proof == b64encode(bytes(a ^ b for a, b in zip(key, signature)))
        if not self.is_known:
            return AUTHENTICATION_FAILED, b"wrong password", b""
        return 0, b"", b"v=" + b64encode(sign(sign(SALTED, b"Server Key"), text))


subprocess.run(
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key"
    f" -out certificate -subj /CN={HOST} -addext subjectAltName=IP:{HOST}".split(),
    check=True,
)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("certificate", "key")
socketserver.ThreadingTCPServer((HOST, PORT), Session).serve_forever()
