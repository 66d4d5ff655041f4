#!/usr/bin/env python3
"""Makes the pictures of the page on running nodes: `python3 tests/pictures.py`, after `make build`.

Seven nodes on three sites run under load, one of them is killed, and a browser looks for a while. Needs chromium and
nothing else. Pictures have few colours, so that they stay small.
"""
import base64, fcntl, itertools, json, os, shutil, struct, subprocess, sys, tempfile, time, urllib.request, zlib
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PROGRAMS = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release"
PORT = int(os.environ.get("PORT", "28410"))
SITES = ["frankfurt", "frankfurt", "frankfurt", "oregon", "oregon", "tokyo", "tokyo"]
LOOK_SECONDS = 60
COLOURS = 40
# Name, width and height in pixels, colour scheme.
PICTURES = [("wide", 1280, 1060, "light"), ("narrow", 375, 1100, "dark")]
BYTES_MAX = 60_000


class Browser:
    """Chromium, told what to do by a pipe on which messages end in a zero byte."""

    def __init__(self, directory):
        program = next(filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"])), None)
        if not program:
            sys.exit("pictures: there is no chromium on the path")
        # Out of the way of 3 and 4, which the browser takes them for.
        high = [fcntl.fcntl(end, fcntl.F_DUPFD, 10) for end in itertools.chain(os.pipe(), os.pipe())]

        def connect():
            os.dup2(high[0], 3)
            os.dup2(high[3], 4)

        flags = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run"]
        flags += ["--hide-scrollbars", "--remote-debugging-pipe", f"--user-data-dir={directory}"]
        self.process = subprocess.Popen([program, *flags], pass_fds=(3, 4), preexec_fn=connect, stderr=subprocess.DEVNULL)
        os.close(high[0])
        os.close(high[3])
        self.orders, self.answers = os.fdopen(high[1], "wb"), os.fdopen(high[2], "rb")
        self.number, self.session, self.rest = 0, None, b""

    def ask(self, method, **parameters):
        self.number += 1
        message = {"id": self.number, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        self.orders.write(json.dumps(message).encode() + b"\0")
        self.orders.flush()
        while True:
            while b"\0" not in self.rest:
                part = self.answers.read1(1 << 16)
                if not part:
                    sys.exit("pictures: the browser has ended")
                self.rest += part
            text, self.rest = self.rest.split(b"\0", 1)
            answer = json.loads(text)
            if answer.get("id") == self.number:
                return answer["result"]

    def open(self, address):
        target = self.ask("Target.createTarget", url=address)["targetId"]
        self.session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]

    def picture(self, width, height, scheme):
        self.ask("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.ask("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        time.sleep(1.5)
        wanted = "[document.documentElement.scrollWidth, innerWidth]"
        needed, there = self.ask("Runtime.evaluate", expression=wanted, returnByValue=True)["result"]["value"]
        if there < needed:
            sys.exit(f"pictures: the page needs {needed} pixels where there are {there}")
        return base64.b64decode(self.ask("Page.captureScreenshot", format="png")["data"])


def pixels(png):
    """Rows of a PNG of 8 bits a channel, each as a list of (red, green, blue)."""
    at, data = 8, b""
    while at < len(png):
        length, kind = struct.unpack(">I4s", png[at:at + 8])
        body = png[at + 8:at + 8 + length]
        if kind == b"IHDR":
            width, height, depth, colour = struct.unpack(">IIBB", body[:10])
            assert depth == 8 and colour in (2, 6), "a screenshot has whole colours"
        data += body if kind == b"IDAT" else b""
        at += length + 12
    size = 3 if colour == 2 else 4
    data, above, rows = zlib.decompress(data), bytearray(width * size), []
    for row in range(height):
        start = row * (width * size + 1)
        kind, line = data[start], bytearray(data[start + 1:start + 1 + width * size])
        for place in range(len(line)) if kind else ():
            left = line[place - size] if size <= place else 0
            up, corner = above[place], above[place - size] if size <= place else 0
            if kind == 4:
                guess = left + up - corner
                near = min((abs(guess - left), 0, left), (abs(guess - up), 1, up), (abs(guess - corner), 2, corner))[2]
            else:
                near = (0, left, up, (left + up) // 2)[kind]
            line[place] = line[place] + near & 255
        rows.append(list(zip(line[0::size], line[1::size], line[2::size])))
        above = line
    return rows


def with_few_colours(png):
    """The same picture with a palette."""
    rows = pixels(png)
    counts = Counter(itertools.chain.from_iterable(rows))
    apart = lambda one, other: sum((a - b) ** 2 for a, b in zip(one, other))
    palette = []
    # The most frequent colours that are not nearly the same.
    for least in (900, 300, 0):
        for colour, _ in counts.most_common(4000):
            if len(palette) < COLOURS and all(least < apart(colour, other) for other in palette):
                palette.append(colour)
    nearest = {colour: min(range(len(palette)), key=lambda n: apart(colour, palette[n])) for colour in counts}
    lines = b"".join(b"\0" + bytes(nearest[pixel] for pixel in row) for row in rows)
    chunk = lambda kind, body: struct.pack(">I", len(body)) + kind + body + struct.pack(">I", zlib.crc32(kind + body))
    head = struct.pack(">IIBBBBB", len(rows[0]), len(rows), 8, 3, 0, 0, 0)
    colours = bytes(itertools.chain.from_iterable(palette))
    parts = [(b"IHDR", head), (b"PLTE", colours), (b"IDAT", zlib.compress(lines, 9)), (b"IEND", b"")]
    return b"\x89PNG\r\n\x1a\n" + b"".join(itertools.starmap(chunk, parts))


def start_nodes(directory):
    addresses = [f"127.0.0.1:{PORT + number}" for number in range(len(SITES))]
    (directory / "servers.txt").write_text("".join(address + "\n" for address in addresses))
    for number, (address, site) in enumerate(zip(addresses, SITES)):
        command = [PROGRAMS / "violet", "serve", "--listen", address, "--servers", directory / "servers.txt", "--site", site]
        command += ["--admin", f"127.0.0.1:{PORT + 100 + number}", "--workers", "1"]
        yield subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def await_settled():
    for _ in range(120):
        time.sleep(0.5)
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{PORT + 100}/cluster.json") as answer:
                cluster = json.load(answer)
        except OSError:
            continue
        if cluster["settled"] and cluster["members_alive"] == len(SITES):
            return
    sys.exit("pictures: the nodes do not find each other")


def main():
    started = []
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        try:
            nodes = []
            for node in start_nodes(Path(directory)):
                nodes.append(node)
                started.append(node)
            await_settled()
            load = [PROGRAMS / "violet-testclient", "load", "--servers", Path(directory) / "servers.txt", "--rate", "3000"]
            load += ["--seconds", str(LOOK_SECONDS + 30), "--keys", "40000"]
            started.append(subprocess.Popen(load, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
            browser = Browser(Path(directory) / "browser")
            started.append(browser.process)
            browser.open(f"http://127.0.0.1:{PORT + 100}/")
            time.sleep(LOOK_SECONDS * 3 / 4)
            nodes[4].kill()
            time.sleep(LOOK_SECONDS / 4)
            for name, *how in PICTURES:
                picture = with_few_colours(browser.picture(*how))
                path = ROOT / "src/server/admin/page" / f"{name}.png"
                path.write_bytes(picture)
                print(f"{path.relative_to(ROOT)}: {len(picture)} bytes")
                if BYTES_MAX < len(picture):
                    sys.exit("pictures: that is too much")
        finally:
            for process in reversed(started):
                process.kill()
                process.wait()


if __name__ == "__main__":
    main()
