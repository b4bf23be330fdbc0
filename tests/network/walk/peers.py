"""The servers and clients of moves.sh."""

import select
import selectors
import socket
import sys
import threading
import time

TIMEOUT_S = 20
PAUSE_S = 0.02


def serve():
    """Answers each request with the addresses of both ends."""
    listener = socket.create_server(("", 7000), backlog=4096)
    selector = selectors.DefaultSelector()
    selector.register(listener, selectors.EVENT_READ)
    print("ready", flush=True)
    while True:
        for key, _ in selector.select():
            peer = key.fileobj
            if peer is listener:
                selector.register(listener.accept()[0], selectors.EVENT_READ)
                continue
            try:
                if not peer.recv(64):
                    raise ConnectionResetError
                peer.send(f"{peer.getpeername()[0]} {peer.getsockname()[0]}".encode())
            except OSError:
                selector.unregister(peer)
                peer.close()


def connect():
    return socket.create_connection((sys.argv[2], int(sys.argv[3])), TIMEOUT_S)


def ask(peer):
    peer.send(b"?")
    answer = peer.recv(64)
    if not answer:
        raise ConnectionResetError
    return answer.decode()


def call():
    print(ask(connect()))


def hold():
    """Keeps connections, and opens more. For each line of input, it tries all and reports."""
    busy = connect()
    peers = []
    lost = []
    longest = {"open": 0.0, "new": 0.0}

    def timed(kind, work):
        began = time.monotonic()
        try:
            work()
        except OSError as error:
            lost.append(f"{kind}: {error}")
        longest[kind] = max(longest[kind], time.monotonic() - began)

    def add():
        peers.append(connect())
        ask(peers[-1])

    def talk():
        while True:
            timed("open", lambda: ask(busy))
            time.sleep(PAUSE_S)

    for _ in range(int(sys.argv[4])):
        add()
    threading.Thread(target=talk, daemon=True).start()
    while True:
        while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
            timed("new", add)
        if not sys.stdin.readline():
            return
        for peer in peers:
            if not lost:
                timed("open", lambda peer=peer: ask(peer))
        pauses = ", ".join(f"{kind} {it:.3f} s" for kind, it in longest.items())
        print(f"lost {len(lost)} of {len(peers)}; pauses: {pauses}", *lost[:3], flush=True)
        longest.update(open=0.0, new=0.0)


{"serve": serve, "call": call, "hold": hold}[sys.argv[1]]()
