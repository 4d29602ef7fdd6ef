import { expect, test } from "bun:test";
import { openListeners } from "../../../src/monitor/listeners.ts";
import { MONITOR_PORT } from "../../../src/monitor/peers.ts";
import { listen } from "../../../src/monitor/server.ts";

/** In the tailnet's range, and not this machine's: as at boot, before Tailscale is up. */
const LATE = "100.127.255.254";

test("a late address is not reported; a port in use is reported once, and bound when it is free", async () => {
  const said: string[] = [];
  const nothing = () => undefined;
  const [late, taken] = [false, true].map((onLoopback) =>
    openListeners(onLoopback, nothing, (_, message) => said.push(message)),
  );
  const other = await listen("127.0.0.1", MONITOR_PORT, nothing);
  try {
    await late?.open(LATE);
    expect(said).toEqual([]);
    for (let round = 0; round < 3; round++) await taken?.open(LATE);
    expect(said).toEqual([expect.stringContaining(`cannot listen on 127.0.0.1:${MONITOR_PORT}`)]);
    other.stop();
    await taken?.open(LATE);
    expect((await fetch(`http://127.0.0.1:${MONITOR_PORT}/`)).headers.get("x-frame-options")).toBe("DENY");
  } finally {
    other.stop();
    taken?.close();
  }
});
