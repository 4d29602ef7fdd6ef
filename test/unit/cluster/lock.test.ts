import { afterEach, beforeEach, expect, test } from "bun:test";
import { chmod, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { lockHolder, takeClusterLock, withClusterLock } from "../../../src/cluster/lock.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { fakeSystemd } from "../pve/fake-systemd.ts";

const pve3 = { name: "pve3", address: "100.64.0.3", work: "is joining" };
/** The installer's name, twice. */
const first = { name: "pve", address: "100.64.0.1", work: "is joining" };
const second = { name: "pve", address: "100.64.0.2", work: "is joining" };
const still = { waitMs: 0, onProgress: () => undefined };

let dir = "";
let systemd: ReturnType<typeof fakeSystemd>;
const member = () => openHost(systemd.transport, openGate(noJournal), noJournal);

beforeEach(async () => {
  dir = await mkdtemp(join(tmpdir(), "tailmox-lock-"));
  systemd = fakeSystemd(dir);
});
afterEach(async () => {
  systemd.end();
  await rm(dir, { recursive: true });
});

test("one host at a time holds it; the others see which one they wait for", async () => {
  const lock = await takeClusterLock(member(), pve3, still);
  const said: string[] = [];
  const waits = takeClusterLock(member(), first, { waitMs: 0, onProgress: (words) => said.push(words) });
  await expect(waits).rejects.toMatchObject({
    code: "E_JOIN_LOCKED",
    message: "pve3 (100.64.0.3) is joining; gave up after 0 s",
  });
  expect(said).toEqual(["pve3 (100.64.0.3) is joining; waiting for the lock"]);
  await lock.release();
  expect(await lockHolder(member())).toBeUndefined();
  await (await takeClusterLock(member(), first, still)).release();
});

test("two hosts with the same name block each other; a run that died on this host does not block it", async () => {
  const died = await takeClusterLock(member(), first, still);
  await expect(takeClusterLock(member(), second, still)).rejects.toMatchObject({ code: "E_JOIN_LOCKED" });
  const next = await takeClusterLock(member(), { ...first, work: "is tuning" }, still);
  expect(await lockHolder(member())).toBe("pve (100.64.0.1) is tuning");
  await Promise.all([died.release(), next.release()]);
});

test("setting the clock does not free it", async () => {
  await writeFile(join(dir, "date"), "#!/bin/sh\necho $(($(/bin/date +%s) + 3600))\n");
  await chmod(join(dir, "date"), 0o755);
  const lock = await takeClusterLock(member(), pve3, still);
  await Bun.sleep(300);
  expect(await lockHolder(member())).toBe("pve3 (100.64.0.3) is joining");
  await lock.release();
});

test("a host that lost it to another one does not release it", async () => {
  const lost = await takeClusterLock(member(), first, still);
  await systemd.transport.run(["systemctl", "stop", "tailmox-join-lock.service"]);
  const lock = await takeClusterLock(member(), second, still);
  await lost.release();
  expect(await lockHolder(member())).toBe("pve (100.64.0.2) is joining");
  await lock.release();
});

test("no host joins while the guard of a tuning is active, even if that run has died", async () => {
  systemd.enabled.add("tailmox-tune.service");
  await expect(takeClusterLock(member(), pve3, still)).rejects.toThrow(
    "new corosync timeouts have not been confirmed yet",
  );
  systemd.enabled.clear();
  await (await takeClusterLock(member(), pve3, still)).release();
});

test("it is released when the work under it fails", async () => {
  const fails = withClusterLock(member(), pve3, still, () => Promise.reject(new Error("no")));
  await expect(fails).rejects.toThrow("no");
  expect(await lockHolder(member())).toBeUndefined();
});
