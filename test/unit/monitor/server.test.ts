import { describe, expect, spyOn, test } from "bun:test";
import { readdirSync } from "node:fs";
import { connect, type Socket } from "node:net";
import { clock } from "../../../src/host/clock.ts";
import { waitFor } from "../../../src/host/run.ts";
import { monitorState } from "../../../src/monitor/peers.ts";
import { listen } from "../../../src/monitor/server.ts";
import { start, useFactsFolder, writeAll } from "./facts-folder.ts";

useFactsFolder();

describe("the monitor's server", () => {
  test("answers 10,000 requests while one client holds as many connections as it can", async () => {
    await writeAll([1, 2, 3]);
    const monitor = start();
    await monitor.round();
    const server = await listen("127.0.0.1", 28_016, () => monitor.served);
    const url = "http://127.0.0.1:28016";
    const before = openFiles();
    // On a busy machine, the server's deadline would close the connections before they are counted.
    const deadlines = holdDeadlines();
    const hostile = hold(300, 28_016);
    const held = () => hostile.filter(({ destroyed }) => !destroyed).length;
    // Both ends of each are in this process, and Bun closes a file a little after its socket.
    const isLimited = async () => held() === 20 && openFiles() - before < 2 * 20 + 10;
    expect(await waitFor(60_000, 20, isLimited).finally(deadlines.stop)).toBe(true);
    let rounds = 0;
    let asked = 0;
    // A busy machine makes fewer rounds in this time: none at all would go on for ever.
    const isOver = () => asked >= 10_000 && rounds > 3;
    const client = async () => {
      while (!isOver()) {
        const turn = asked++ % 4;
        const path = ["/api/view", "/metrics", "/api/history?span=year", "/%00../../etc/passwd"][turn];
        const response = await fetch(`${url}${path}`);
        await response.arrayBuffer();
        expect(response.status).toBe(turn === 3 ? 404 : 200);
      }
    };
    const clients = Promise.all(Array.from({ length: 20 }, client));
    while (!isOver()) {
      await monitor.round();
      rounds++;
      await Bun.sleep(20);
    }
    await clients;
    deadlines.pass();
    expect(await waitFor(60_000, 20, async () => held() === 0)).toBe(true);
    server.stop();
    monitor.close();
  }, 300_000);

  test("can be told from a stopped one while it is starting", async () => {
    const server = await listen("127.0.0.1", 28_019, () => undefined);
    expect(await monitorState("127.0.0.1", 28_019)).toBe("starting");
    server.stop();
    expect(await monitorState("127.0.0.1", 28_020)).toBe("off");
  });

  test("is read-only, and responds only to this node's own names", async () => {
    await writeAll([1, 2, 3]);
    const monitor = start();
    await monitor.round();
    const server = await listen("127.0.0.1", 28_018, () => monitor.served);
    const ask = (path: string, host = "127.0.0.1:28018", method = "GET") =>
      fetch(`http://127.0.0.1:28018${path}`, { method, headers: { host } });
    expect((await ask("/", undefined, "POST")).status).toBe(405);
    expect((await ask("/api/facts")).status).toBe(403);
    const view = await ask("/api/view", "pve1:8016");
    expect(view.status).toBe(200);
    expect(view.headers.get("content-security-policy")).toContain("default-src 'none'");
    expect(view.headers.get("x-frame-options")).toBe("DENY");
    expect((await ask("/api/view", "PVE1.tail1234.ts.net.")).status).toBe(200);
    for (const path of ["/", "/api/view", "/metrics"]) {
      // The name of a page of somebody else's, which turned into this address.
      const said = await ask(path, "pve1.example.com:28018");
      expect([said.status, await said.text()]).toEqual([
        421,
        "This node is not known by that hostname. Open the dashboard at http://127.0.0.1:8016/\n",
      ]);
    }
    server.stop();
    monitor.close();
  });

  test("gives nothing to a device on the LAN that has connected through tailscale serve", async () => {
    await writeAll([1, 2, 3]);
    const monitor = start();
    await monitor.round();
    const server = await listen("127.0.0.1", 28_031, () => monitor.served);
    const statusFor = async (client: string, path: string) =>
      (await fetch(`http://127.0.0.1:28031${path}`, { headers: { "x-forwarded-for": client } })).status;
    for (const path of ["/", "/api/view", "/api/history", "/metrics"]) {
      expect(await statusFor("192.168.2.77", path)).toBe(403);
      expect(await statusFor(monitor.served?.members[1] ?? "", path)).toBe(200);
    }
    server.stop();
    monitor.close();
  });
});

test("a connection that never ends its request is closed after a few seconds", async () => {
  const server = await listen("127.0.0.1", 28_027, () => undefined);
  const [socket] = hold(1, 28_027);
  for (let second = 0; second < 15 && !socket?.destroyed; second++) {
    socket?.write("x");
    await Bun.sleep(1_000);
  }
  const isClosed = socket?.destroyed;
  server.stop();
  expect(isClosed).toBe(true);
}, 300_000);

function openFiles(): number {
  return readdirSync("/proc/self/fd").length;
}

/** The timers that are set until `stop` run only at `pass`. */
function holdDeadlines() {
  const actions = new Set<() => void>();
  const spy = spyOn(clock, "after").mockImplementation((_, action) => {
    actions.add(action);
    return () => void actions.delete(action);
  });
  const pass = () => {
    for (const action of actions) action();
  };
  return { stop: () => spy.mockRestore(), pass };
}

/** Connections of another host that never end their question. */
function hold(count: number, port: number): Socket[] {
  return Array.from({ length: count }, () => {
    const socket = connect({ host: "127.0.0.1", port, localAddress: "127.0.0.2" });
    socket.on("error", () => undefined);
    socket.resume();
    socket.write("GET /api/view HTTP/1.1\r\nX: ");
    return socket;
  });
}
