"""S3 servers on loopback, and proxies that inject faults. `.ci/run buckets` installs the servers."""

import atexit
import contextlib
import hashlib
import hmac
import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, unquote

from launcher import DEADLINE_S, Command, Failure, Launcher, Process, wait_for

BUCKET = "test-bucket"
VERSIONED = "versioned-bucket"
# It has Object Lock, with a default retention.
LOCKED = "locked-bucket"
MISSING = "missing-bucket"

REGION = "us-east-1"
SECRET = "much-secrecy"
ADMINISTRATOR = "administrator"
# The prefixes for which each access key has the rights that the manual lists. `*` stands for each top-level one.
PREFIXES = {"user": ["*"], "team": ["teams/a/in", "teams/a/out", "teams/a/db"]}
MANUAL = Path(__file__).resolve().parents[2] / "docs/reference/backup.md"


def rights(beginning: str, prefixes: list[str]) -> list[Any]:
    """Returns the JSON in the manual with this beginning, once for each prefix in each bucket."""
    (text,) = re.findall(rf"```json\n(\{{\s*{beginning}.*?)```", MANUAL.read_text(), re.DOTALL)
    buckets = (BUCKET, VERSIONED, LOCKED, MISSING)
    return [json.loads(text.replace("BUCKET", bucket).replace("PREFIX", it)) for bucket in buckets for it in prefixes]


@dataclass
class Reply:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)

    def values(self, element: str) -> list[str]:
        return re.findall(f"<{element}>(.*?)</{element}>", self.body.decode())


def refusal(status: int, code: str, message: str = "injected fault") -> Reply:
    return Reply(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())


UNAVAILABLE = refusal(503, "ServiceUnavailable")
DENIED = refusal(403, "AccessDenied")


class Server:
    """A server with the buckets and access keys above. Its methods send requests as the administrator."""

    name: str
    # The certificate of the private authority, if the server has TLS.
    authority: Path | None = None
    client_tls: ssl.SSLContext | None = None
    server_tls: ssl.SSLContext | None = None

    def __init__(self, launcher: Launcher) -> None:
        self.port = launcher.port()
        self.directory = launcher.directory / self.name
        (self.directory / "data").mkdir(parents=True)
        self.idle: list[http.client.HTTPConnection] = []
        self.process = self.start(launcher)
        wait_for(self.name, lambda: self.request("PUT", "").status == 200)
        self.add_users()
        self.expect("PUT", "", bucket=VERSIONED)
        versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        self.expect("PUT", "", versioning, {"versioning": ""}, bucket=VERSIONED)
        self.expect("PUT", "", bucket=LOCKED, headers={"x-amz-bucket-object-lock-enabled": "true"})
        lock = (
            b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
            b"<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
        )
        self.expect("PUT", "", lock, {"object-lock": ""}, bucket=LOCKED)
        for bucket in (BUCKET, VERSIONED, LOCKED):
            self.expect("PUT", "ready", b"ready", bucket=bucket)
        hosts = bound_hosts(self.process)
        if not hosts or not all(host.is_loopback for host in hosts):
            raise Failure(f"{self.name} must listen only on loopback, but has sockets at {hosts}")

    def start(self, launcher: Launcher) -> Process:
        raise NotImplementedError

    def restart(self, launcher: Launcher) -> None:
        """Starts a killed server with its data, and waits until it stores objects."""
        self.idle.clear()
        assert isinstance(self.process.args, list)
        self.process = launcher.start(self.name, self.process.args)
        wait_for(self.name, lambda: self.request("PUT", "ready", b"ready").status == 200)

    def add_users(self) -> None:
        """Adds the access keys that the server has not read at its start."""

    def isolated(self, *command: str | Path) -> Command:
        """Returns a command that gets no settings from the variables or the home directory of the user."""
        return ["env", "-i", "-C", self.directory, f"PATH={os.environ['PATH']}", f"HOME={self.directory}", *command]

    def variables(self, port: int | None = None) -> dict[str, str]:
        """Names the endpoint and the keys, so that no client asks a metadata service."""
        transport = {"AWS_CA_BUNDLE": str(self.authority)} if self.authority else {"AWS_ALLOW_HTTP": "true"}
        return transport | {
            "AWS_ENDPOINT_URL": f"{'https' if self.authority else 'http'}://127.0.0.1:{port or self.port}",
            "AWS_REGION": REGION,
            "AWS_ACCESS_KEY_ID": "user",
            "AWS_SECRET_ACCESS_KEY": SECRET,
        }

    def exchange(self, method: str, target: str, body: bytes, headers: Mapping[str, str]) -> Reply:
        connection = self.connection()
        connection.request(method, target, body, dict(headers))
        response = connection.getresponse()
        reply = Reply(response.status, response.read(), {name.lower(): it for name, it in response.getheaders()})
        reply.headers.pop("transfer-encoding", None)
        # After an error, the server may close the connection instead of reading the rest of the request.
        if reply.status < 400 or not body:
            self.idle.append(connection)
        return reply

    def connection(self) -> http.client.HTTPConnection:
        """Prefers an open one, because a handshake costs more than a request."""
        with contextlib.suppress(IndexError):
            return self.idle.pop()
        if self.client_tls:
            return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=DEADLINE_S, context=self.client_tls)
        return http.client.HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_S)

    def request(
        self,
        method: str,
        key: str,
        body: bytes = b"",
        query: Mapping[str, str] | None = None,
        *,
        bucket: str = BUCKET,
        headers: Mapping[str, str] | None = None,
        access_key: str = ADMINISTRATOR,
    ) -> Reply:
        path = quote(f"/{bucket}/{key}" if key else f"/{bucket}")
        parameters = "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted((query or {}).items()))
        signed = {
            "host": f"127.0.0.1:{self.port}",
            "content-md5": b64encode(hashlib.md5(body).digest()).decode(),
            "x-amz-content-sha256": hashlib.sha256(body).hexdigest(),
            "x-amz-date": time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()),
            **(headers or {}),
        }
        signed["authorization"] = authorization(access_key, method, path, parameters, signed)
        return self.exchange(method, f"{path}?{parameters}" if parameters else path, body, signed)

    def expect(self, *arguments: Any, **options: Any) -> Reply:
        """Like `request`, but fails unless the request succeeds."""
        reply = self.request(*arguments, **options)
        # S3's clients must repeat a request after this error. SeaweedFS may give it soon after its start.
        end = time.monotonic() + DEADLINE_S
        while reply.status == 500 and time.monotonic() < end:
            time.sleep(0.1)
            reply = self.request(*arguments, **options)
        assert reply.status < 300, (self.name, arguments[:2], reply)
        return reply

    def keys(self, prefix: str, bucket: str = BUCKET) -> list[str]:
        """Returns the keys on the first page of a listing."""
        return sorted(self.expect("GET", "", query={"list-type": "2", "prefix": prefix}, bucket=bucket).values("Key"))


class MinIO(Server):
    """It has TLS, with a certificate from a private authority."""

    name = "minio"

    def start(self, launcher: Launcher) -> Process:
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        self.execute(*f"{new} -subj /CN=authority -keyout ca.key -out ca.crt".split())
        signed = f"{new} -subj /CN=minio {extensions} -CA ca.crt -CAkey ca.key -keyout private.key -out public.crt"
        self.execute(*signed.split())
        self.authority = self.directory / "ca.crt"
        self.client_tls = ssl.create_default_context(cafile=self.authority)
        self.server_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.server_tls.load_cert_chain(self.directory / "public.crt", self.directory / "private.key")
        variables = [f"MINIO_ROOT_USER={ADMINISTRATOR}", f"MINIO_ROOT_PASSWORD={SECRET}"]
        variables += ["MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off"]
        options = [f"--address=127.0.0.1:{self.port}", "--certs-dir=.", "--idle-timeout=1h", "--quiet"]
        options += ["--read-header-timeout=1h"]
        return launcher.start(self.name, self.isolated(*variables, "minio", "server", *options, "data"))

    def add_users(self) -> None:
        variables = [f"MC_HOST_s3=https://{ADMINISTRATOR}:{SECRET}@127.0.0.1:{self.port}", "SSL_CERT_FILE=ca.crt"]
        admin = [*variables, "mc", "--quiet", "admin"]
        for name, prefixes in PREFIXES.items():
            copies = rights('"Version"', prefixes)
            statements = [statement for copy in copies for statement in copy["Statement"]]
            (self.directory / "policy.json").write_text(json.dumps(copies[0] | {"Statement": statements}))
            self.execute(*admin, "user", "add", "s3", name, SECRET)
            self.execute(*admin, "policy", "create", "s3", name, "policy.json")
            self.execute(*admin, "policy", "attach", "s3", name, "--user", name)

    def execute(self, *command: str) -> None:
        done = subprocess.run(self.isolated(*command), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        if done.returncode != 0:
            raise Failure(f"{command} has failed: {done.stdout}{done.stderr}")


class SeaweedFS(Server):
    name = "seaweedfs"

    def start(self, launcher: Launcher) -> Process:
        users = {ADMINISTRATOR: ["Admin"]}
        for name, prefixes in PREFIXES.items():
            users[name] = [action for copy in rights('"actions"', prefixes) for action in copy["actions"]]
        identities = [
            {"name": name, "credentials": [{"accessKey": name, "secretKey": SECRET}], "actions": actions}
            for name, actions in users.items()
        ]
        (self.directory / "s3.json").write_text(json.dumps({"identities": identities}))
        options = ["-dir=data", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-volume.max=100"]
        options += ["-filer", "-filer.localSocket=filer.sock", "-s3", "-s3.config=s3.json", "-s3.localSocket=s3.sock"]
        options += ["-s3.port.iceberg=0", "-s3.idleTimeout=3600"]
        for part in ("master", "volume", "filer", "s3"):
            port, grpc = self.port if part == "s3" else launcher.port(), launcher.port()
            options += [f"-{part}.port={port}", f"-{part}.port.grpc={grpc}"]
            # No option moves this socket, and a killed server leaves it behind.
            atexit.register(Path(f"/tmp/seaweedfs-{part}-grpc-{grpc}.sock").unlink, missing_ok=True)
        return launcher.start(self.name, self.isolated("weed", "server", *options))


def bound_hosts(process: Process) -> set[IPv4Address | IPv6Address]:
    """Returns the local addresses of all TCP and UDP sockets of a process."""
    descriptors = set()
    for descriptor in Path(f"/proc/{process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            descriptors.add(os.readlink(descriptor))
    tables = [table for name in ("tcp", "tcp6", "udp", "udp6") if (table := Path("/proc/net", name)).exists()]
    rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    hosts = {row[1].partition(":")[0] for row in rows if f"socket:[{row[9]}]" in descriptors}
    # Linux prints each word of an address in the byte order of the machine.
    words = [[int(word, 16).to_bytes(4, sys.byteorder) for word in re.findall(".{8}", host)] for host in hosts]
    return {ip_address(b"".join(host)) for host in words}


def authorization(access_key: str, method: str, path: str, parameters: str, headers: Mapping[str, str]) -> str:
    """Returns the header with the signature of version 4."""
    names = ";".join(sorted(headers))
    lines = [f"{name}:{value}" for name, value in sorted(headers.items())]
    canonical = "\n".join([method, path, parameters, *lines, "", names, headers["x-amz-content-sha256"]])
    scope = f"{headers['x-amz-date'][:8]}/{REGION}/s3/aws4_request"
    text = f"AWS4-HMAC-SHA256\n{headers['x-amz-date']}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
    digest = f"AWS4{SECRET}".encode()
    for part in [*scope.split("/"), text]:
        digest = hmac.digest(digest, part.encode(), "sha256")
    return f"AWS4-HMAC-SHA256 Credential={access_key}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"


class Request:
    """A request that has reached a proxy."""

    def __init__(self, proxy: "Proxy", method: str, target: str, headers: dict[str, str], body: bytes) -> None:
        self.proxy = proxy
        self.method = method
        self.target = target
        self.headers = headers
        self.body = body
        path, _, query = target.partition("?")
        self.bucket, _, self.key = unquote(path)[1:].partition("/")
        self.query = dict(parse_qsl(query, keep_blank_values=True))
        self.part = int(self.query.get("partNumber", 0))
        self.begins_upload = method == "POST" and "uploads" in self.query
        self.completes_upload = method == "POST" and "uploadId" in self.query
        self.publishes = self.completes_upload or (method == "PUT" and not self.part)
        self.deletes = "delete" in self.query or (method == "DELETE" and "uploadId" not in self.query)

    def __repr__(self) -> str:
        return f"{self.method} {unquote(self.target).partition('uploadId=')[0]}"

    def forward(self) -> Reply:
        reply = self.proxy.server.exchange(self.method, self.target, self.body, self.headers)
        if self.begins_upload and reply.status == 200:
            self.proxy.uploads.add((self.bucket, self.key, reply.values("UploadId")[0]))
        elif "uploadId" in self.query and self.method in ("POST", "DELETE") and reply.status < 300:
            self.proxy.uploads.discard((self.bucket, self.key, self.query["uploadId"]))
        return reply


Handler = Callable[[Request], Reply | None]


class Proxy(ThreadingHTTPServer):
    """Passes each request to `handler`. If that returns no reply, or one with less than its length, the connection
    breaks."""

    request_queue_size = 128

    def __init__(self, server: Server) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.server = server
        self.handler: Handler = Request.forward
        # The bucket, key and ID of the uploads that may be open. MinIO lists uploads only by their whole key.
        self.uploads: set[tuple[str, str, str]] = set()
        self.connections = 0
        self.open_connections: set[socket.socket] = set()
        threading.Thread(target=self.accept_all, daemon=True).start()

    def server_bind(self) -> None:
        """Does not look up the name of the host, as the base class would."""
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]

    def accept_all(self) -> None:
        """Unlike `serve_forever`, this does not poll, which adds up with hundreds of proxies."""
        with contextlib.suppress(OSError):
            while True:
                connection, address = self.socket.accept()
                self.connections += 1
                self.open_connections.add(connection)
                self.process_request(connection, address)

    def finish_request(self, request: Any, client_address: Any) -> None:
        # Tests kill clients in the middle of a request.
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            tls = self.server.server_tls
            with tls.wrap_socket(request, server_side=True) if tls else request as connection:
                Forwarder(connection, client_address, self)

    def shutdown_request(self, request: Any) -> None:
        super().shutdown_request(request)
        self.open_connections.discard(request)

    def server_close(self) -> None:
        self.socket.shutdown(socket.SHUT_RDWR)
        super().server_close()

    def open_uploads(self) -> list[tuple[str, str, str]]:
        def is_open(bucket: str, key: str, upload: str) -> bool:
            listed = self.server.expect("GET", "", query={"uploads": "", "prefix": key}, bucket=bucket)
            return upload in listed.values("UploadId")

        return [upload for upload in self.uploads.copy() if is_open(*upload)]

    def abort_uploads(self) -> int:
        """Does what MinIO does after 24 hours. Returns the number of uploads."""
        uploads = self.open_uploads()
        for bucket, key, upload in uploads:
            self.server.expect("DELETE", key, query={"uploadId": upload}, bucket=bucket)
        return len(uploads)


class Forwarder(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Proxy

    def forward(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        headers = {name.lower(): value for name, value in self.headers.items()}
        request = Request(self.server, self.command, self.path, headers, self.rfile.read(length))
        if len(request.body) < length or not (reply := self.server.handler(request)):
            self.close_connection = True
            return
        self.send_response_only(reply.status)
        for name, value in ({"content-length": str(len(reply.body))} | reply.headers).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(reply.body)
            self.close_connection |= len(reply.body) < int(reply.headers.get("content-length", 0))

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

    def log_message(self, *_: object, **__: object) -> None:
        pass
