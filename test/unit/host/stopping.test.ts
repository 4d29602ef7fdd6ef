import { expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { SERVICE } from "../../../src/failover/service-unit.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { waitFor } from "../../../src/host/run.ts";
import { startService } from "../../../src/host/service.ts";
import { unitPath } from "../../../src/host/unit.ts";
import { fakeHost } from "../fake-host.ts";

const start = (how: string) =>
  Bun.spawn([process.execPath, join(import.meta.dir, "fixtures/stopped-service.ts"), how]);

test.each(["SIGTERM", "SIGINT"] as const)(
  "a %s that arrives as a command ends is not lost",
  async (signal) => {
    const service = start(signal);
    await service.exited;
    expect(service.signalCode).toBe(signal);
  },
);

test("a process that exits ends the commands that it was waiting for", async () => {
  const pid = Number(await new Response(start("exit").stdout).text());
  expect(pid).toBeGreaterThan(1);
  const hasEnded = async () => (await readFile(`/proc/${pid}/cmdline`, "utf8").catch(() => "")) === "";
  expect(await waitFor(15_000, 50, hasEnded)).toBe(true);
});

test("systemd kills a command of the failover service that ignores SIGTERM after 10 s", async () => {
  const host = openHost(fakeHost({}, {}).transport, openGate(noJournal), noJournal);
  await startService(host, SERVICE);
  expect(await host.text(unitPath(SERVICE.unit))).toContain("\nTimeoutStopSec=10\n");
});
