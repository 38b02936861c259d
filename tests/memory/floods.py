"""Requests with which many connections make a member keep much memory, although each connection stays within its limits."""

import base64
import gzip
import json
import struct
from dataclasses import dataclass

# The scenario writes these keys with values of these sizes.
VALUES = {"medium": 40_000, "large": 1_000_000}
HEADERS, DATA, SETTINGS, CONTINUATION = 1, 0, 4, 9
END_STREAM, END_HEADERS = 1, 4
FRAME_BYTES_MAX = 16_384


@dataclass
class Flood:
    """Opens all connections while the member has free memory, then sends the request on each one, and reads nothing."""

    connections: int
    request: bytes
    # `plain`, `tls`, or `handshake` for plain data at the TLS port.
    transport: str = "plain"


def post(path, body, length=None, headers=""):
    return f"POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}Content-Length: {length or len(body)}\r\n\r\n{body}".encode()


def read(key, headers=""):
    return post("/v3/kv/range", json.dumps({"key": base64.b64encode(key.encode()).decode()}), headers=headers)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    """A protobuf field with bytes."""
    return varint(number << 3 | 2) + varint(len(value)) + value


def frame(kind, flags, stream, payload):
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def head(stream, method, path, last_flags=END_HEADERS, first_flags=0, **more):
    """The frames of a request head, with literal HPACK fields."""

    def text(value):
        return (bytes([len(value)]) if len(value) < 127 else b"\x7f" + varint(len(value) - 127)) + value.encode()

    fields = {":method": method, ":scheme": "http", ":path": path, ":authority": "127.0.0.1", **more}
    block = b"".join(b"\0" + text(name.replace("_", "-")) + text(value) for name, value in fields.items())
    starts = range(0, len(block), FRAME_BYTES_MAX)
    return b"".join(
        frame(
            CONTINUATION if start else HEADERS,
            (0 if start else first_flags) | (last_flags if start == starts[-1] else 0),
            stream,
            block[start : start + FRAME_BYTES_MAX],
        )
        for start in starts
    )


def call(stream, method, message=None, **more):
    """A gRPC call, which stays incomplete without a message. The message must fit into one frame."""
    is_compressed = "grpc_encoding" in more
    frames = head(stream, "POST", f"/etcdserverpb.{method}", content_type="application/grpc", **more)
    if message is None:
        return frames
    return frames + frame(DATA, 0, stream, struct.pack(">BI", is_compressed, len(message)) + message)


def http2(streams, frames_of):
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"")
    return preface + b"".join(frames_of(2 * number + 1) for number in range(streams))


def incomplete_client_hello():
    message = b"\x01" + struct.pack(">I", 60_001)[1:] + bytes(60_000)
    parts = (message[start : start + FRAME_BYTES_MAX] for start in range(0, len(message), FRAME_BYTES_MAX))
    return b"".join(b"\x16\x03\x01" + struct.pack(">H", len(part)) + part for part in parts)


def floods():
    body = post("/v3/kv/put", " " * 60_000, 60_001)
    long = "w" * 60_000
    all_keys = field(1, b"k") + field(2, b"l")
    sorted_by_value = all_keys + b"\x28\x02\x30\x04"
    compressed = gzip.compress(field(1, bytes(1_400_000)))
    v2_write = post("/v2/keys/large", "value=" + "v" * 10_000_000, headers="Content-Type: application/x-www-form-urlencoded\r\n")

    def v2_watch(stream):
        return head(stream, "GET", f"/v2/keys/{stream}{long}?wait=true", first_flags=END_STREAM)

    def compressed_read(stream):
        return call(stream, "KV/Range", compressed, grpc_encoding="gzip")

    def v3_watch(stream):
        return call(stream, "Watch/Watch", field(1, field(1, b"%d" % stream + bytes(10_000))))

    return {
        "idle connections": Flood(8000, b""),
        "incomplete bodies": Flood(5000, body),
        "incomplete heads": Flood(5000, f"GET /{long}".encode()),
        "unread responses": Flood(2000, read("medium") * 200),
        "unread last responses": Flood(1000, read("large", "Connection: close\r\n")),
        "large v2 writes": Flood(40, v2_write),
        "long JSON lists": Flood(100, post("/v3/kv/txn", '{"success":[' + "{}," * 600_000 + "{}]}")),
        "unread backups": Flood(100, post("/v3/maintenance/snapshot", "{}")),
        "v2 watches": Flood(3000, f"GET /v2/keys/{long}?wait=true HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode()),
        "HTTP/2 streams": Flood(200, http2(5000, lambda stream: call(stream, "KV/Range"))),
        "HTTP/2 incomplete heads": Flood(5000, http2(1, lambda stream: head(stream, "GET", f"/{long}", last_flags=0))),
        "HTTP/2 tokens": Flood(50, http2(100, lambda stream: call(stream, "Watch/Watch", token=f"{stream}{long}"))),
        "HTTP/2 unread responses": Flood(3000, http2(3, lambda stream: call(stream, "KV/Range", field(1, b"medium")))),
        "HTTP/2 lists": Flood(30, http2(10, lambda stream: call(stream, "KV/Range", all_keys))),
        "HTTP/2 sorted lists": Flood(30, http2(10, lambda stream: call(stream, "KV/Range", sorted_by_value))),
        "HTTP/2 compressed requests": Flood(200, http2(10, compressed_read)),
        "HTTP/2 v2 watches": Flood(30, http2(100, v2_watch)),
        "HTTP/2 v3 watches": Flood(4000, http2(6, v3_watch)),
        "TLS incomplete bodies": Flood(3000, body, "tls"),
        "TLS incomplete handshakes": Flood(5000, incomplete_client_hello(), "handshake"),
    }
