"""Checks that a server with etcd's v3 API works with the Python package etcd3, which uses grpcio.

    python_etcd3.py http://127.0.0.1:2379 [GROUP...]

Runs all checks, or those of the given groups, and prints one line for each. The first failure ends the script with exit
code 1. Each check uses its own prefix, so other keys stay unchanged. The group `watches` compacts the history of the
whole server. Other clients must not write at the same time, because a check expects consecutive revisions.
"""

import os
import sys
import threading
import time
import traceback
from urllib.parse import urlparse

import etcd3

# The time limit of each wait, in seconds.
LIMIT = 20
# A TTL longer than any check, in seconds.
LONG = 600

GROUPS = {}


def report_thread_error(raised):
    """Ignores the ValueError that the watch thread of etcd3 raises when its client has been closed."""
    if not isinstance(raised.exc_value, ValueError):
        threading.__excepthook__(raised)


threading.excepthook = report_thread_error


def check(group):
    """Registers a check, which receives a client and a prefix."""

    def register(function):
        GROUPS.setdefault(group, []).append(function)
        return function

    return register


def equal(got, wanted):
    if got != wanted:
        raise AssertionError(f"got {got!r}, wanted {wanted!r}")


def refused(error, function, *args, **kwargs):
    """Returns the exception that `function` raises, which must be an `error`."""
    try:
        result = function(*args, **kwargs)
    except error as raised:
        return raised
    raise AssertionError(f"{error.__name__} was not raised; got {result!r}")


def until(condition):
    """Waits until a condition is true."""
    end = time.monotonic() + LIMIT
    while not condition():
        if time.monotonic() > end:
            raise AssertionError(f"timed out after {LIMIT} s")
        time.sleep(0.02)


@check("values")
def a_value_is_read_with_its_revisions(client, prefix):
    equal(client.get(prefix), (None, None))
    client.put(prefix, "one")
    client.put(prefix, b"\x00\xff")
    value, meta = client.get(prefix)
    equal((value, meta.version, meta.mod_revision - meta.create_revision), (b"\x00\xff", 2, 1))
    equal(client.put(prefix, "x", prev_kv=True).prev_kv.value, b"\x00\xff")
    equal((client.delete(prefix), client.delete(prefix)), (True, False))


@check("values")
def a_value_can_be_larger_than_flow_control_windows(client, prefix):
    value = bytes(range(256)) * 4096
    client.put(prefix, value)
    equal(client.get(prefix)[0], value)


@check("ranges")
def a_prefix_is_read_in_any_order(client, prefix):
    for name in "bca":
        client.put(prefix + name, name)
    client.put(prefix + "b", "z")
    values = lambda **how: [value for value, _ in client.get_prefix(prefix, **how)]
    equal(values(), [b"a", b"z", b"c"])
    equal(values(sort_order="descend"), [b"c", b"z", b"a"])
    equal(values(sort_order="ascend", sort_target="mod"), [b"c", b"a", b"z"])
    equal(values(sort_order="descend", sort_target="value"), [b"z", b"c", b"a"])
    equal([meta.key for _, meta in client.get_prefix(prefix, keys_only=True)][0], (prefix + "a").encode())
    equal(client.delete_prefix(prefix).deleted, 3)


@check("ranges")
def thousands_of_keys_are_read_at_once(client, prefix):
    for start in range(0, 3000, 100):
        puts = [client.transactions.put(f"{prefix}{at:05}", f"{at}" * 20) for at in range(start, start + 100)]
        client.transaction(compare=[], success=puts, failure=[])
    found = [int(meta.key[-5:]) for _, meta in client.get_prefix(prefix)]
    equal(found, list(range(3000)))


@check("transactions")
def one_branch_is_executed(client, prefix):
    of = client.transactions
    ask = lambda: client.transaction(
        compare=[of.create(prefix) == 0],
        success=[of.put(prefix, "first")],
        failure=[of.get(prefix), of.put(prefix, "later")],
    )
    equal(ask()[0], True)
    succeeded, answers = ask()
    equal((succeeded, answers[0][0][0]), (False, b"first"))
    equal((client.replace(prefix, "first", "x"), client.replace(prefix, "later", "x")), (False, True))
    equal(client.put_if_not_exists(prefix, "y"), False)


@check("leases")
def keys_are_deleted_with_their_lease(client, prefix):
    lease = client.lease(LONG)
    client.put(prefix + "a", "1", lease=lease)
    client.put(prefix + "b", "2", lease)
    equal((lease.granted_ttl, sorted(lease.keys)), (LONG, [(prefix + "a").encode(), (prefix + "b").encode()]))
    equal(lease.refresh()[0].TTL, LONG)
    lease.revoke()
    equal(list(client.get_prefix(prefix)), [])


@check("leases")
def a_lease_ends_without_renewal(client, prefix):
    client.put(prefix, "1", lease=client.lease(2))
    time.sleep(1)
    equal(client.get(prefix)[0], b"1")
    until(lambda: client.get(prefix)[0] is None)


@check("watches")
def events_arrive_in_order(client, prefix):
    events, cancel = client.watch_prefix(prefix)
    for at in range(200):
        client.put(f"{prefix}{at % 3}", str(at))
    client.delete(prefix + "0")
    seen = [next(events) for _ in range(201)]
    cancel()
    equal([event.value for event in seen[:200]], [str(at).encode() for at in range(200)])
    equal(type(seen[200]), etcd3.events.DeleteEvent)


@check("watches")
def a_watch_can_begin_at_an_old_revision(client, prefix):
    first = client.put(prefix, "1").header.revision
    client.put(prefix, "2")
    events, cancel = client.watch(prefix, start_revision=first)
    equal([next(events).value, next(events).value], [b"1", b"2"])
    cancel()


@check("watches")
def a_watch_of_a_compacted_revision_is_refused(client, prefix):
    first = client.put(prefix, "1").header.revision
    last = client.put(prefix, "2").header.revision
    client.compact(last)
    events, _ = client.watch(prefix, start_revision=first)
    equal(refused(etcd3.exceptions.RevisionCompactedError, next, events).compacted_revision, last)


@check("locks")
def a_lock_has_one_holder_at_a_time(client, prefix):
    held, most, lock = [], [], threading.Lock()

    def work(name):
        with connect() as own:
            # The library misses a release between its attempt and its watch, and its `with` ignores the timeout that follows.
            shared = own.lock(prefix, ttl=LIMIT)
            while not shared.acquire(timeout=1):
                pass
            with lock:
                held.append(name)
                most.append(len(held))
            time.sleep(0.05)
            with lock:
                held.remove(name)
            shared.release()

    threads = [threading.Thread(target=work, args=(name,)) for name in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(LIMIT)
    equal(most, [1, 1, 1, 1])


def connect():
    server = urlparse(sys.argv[1])
    # With a file of trusted certificates, the library uses TLS.
    authority = os.environ["SSL_CERT_FILE"] if server.scheme == "https" else None
    return etcd3.client(server.hostname, server.port, ca_cert=authority, timeout=LIMIT)


def main():
    for group in sys.argv[2:] or GROUPS:
        for function in GROUPS[group]:
            name = f"{group}/{function.__name__}"
            client = connect()
            try:
                function(client, f"/{name}/{time.time_ns()}/")
            except BaseException:
                traceback.print_exc()
                print(f"FAILED {name}", flush=True)
                sys.exit(1)
            finally:
                client.close()
            print(f"ok {name}", flush=True)


if __name__ == "__main__":
    main()
