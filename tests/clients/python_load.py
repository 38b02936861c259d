"""Makes calls with Python's gRPC at a fixed rate, watches a key and renews a lease, until the standard input ends.

    python_load.py ADDRESS[,ADDRESS...] KEY LEASE CA_FILE KEY_FILE CERTIFICATE_FILE

Prints `event`, `renewal`, and for each call `succeeded SECONDS` or `failed SECONDS`. As with the package etcd3, the channel has gRPC's
default settings, no call is repeated, a watch ends with its stream, and each renewal is a call of its own.
"""

import itertools
import os
import sys
import threading
import time
from pathlib import Path

import grpc
from etcd3 import etcdrpc

PERIOD = 0.1
DEADLINE = 10
RENEWAL_PERIOD = 3.3

addresses, key, lease, *files = sys.argv[1:]
credentials = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in files))
channel = grpc.secure_channel(f"ipv4:{addresses}", credentials, [("grpc.ssl_target_name_override", "127.0.0.1")])
store, ended = etcdrpc.KVStub(channel), threading.Event()


def report(line):
    os.write(1, f"{line}\n".encode())


def call(number):
    begun = time.monotonic()
    try:
        if number % 2:
            store.Range(etcdrpc.RangeRequest(key=b"python"), DEADLINE)
        else:
            store.Put(etcdrpc.PutRequest(key=b"python", value=b"value"), DEADLINE)
        report(f"succeeded {time.monotonic() - begun}")
    except grpc.RpcError:
        report(f"failed {time.monotonic() - begun}")


def watch():
    def requests():
        yield etcdrpc.WatchRequest(create_request=etcdrpc.WatchCreateRequest(key=key.encode()))
        ended.wait()

    for response in etcdrpc.WatchStub(channel).Watch(requests()):
        if response.events:
            report("event")


def renew(_):
    request = etcdrpc.LeaseKeepAliveRequest(ID=int(lease))
    if any(response.TTL > 0 for response in etcdrpc.LeaseStub(channel).LeaseKeepAlive(iter([request]), DEADLINE)):
        report("renewal")


def repeat(work, period, is_awaited):
    start = time.monotonic()
    for number in itertools.count():
        if ended.wait(start + number * period - time.monotonic()):
            return
        threading.Thread(target=work, args=[number], daemon=not is_awaited).start()


threading.Thread(target=watch, daemon=True).start()
threading.Thread(target=repeat, args=[renew, RENEWAL_PERIOD, False]).start()
threading.Thread(target=repeat, args=[call, PERIOD, True]).start()
sys.stdin.read()
ended.set()
for thread in threading.enumerate():
    if not thread.daemon and thread is not threading.current_thread():
        thread.join()
# gRPC may hang at the exit while streams are open.
os._exit(0)
