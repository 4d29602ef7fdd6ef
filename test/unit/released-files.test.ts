import { describe, expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { readApply } from "../../src/cli/run-record.ts";
import { readAnswers } from "../../src/health/monitor/reader.ts";
import { readState } from "../../src/host/state-file.ts";
import { hasDropIn } from "../../src/membership/steps/corosync-order.ts";
import { planRestoredHosts } from "../../src/membership/steps/hosts-file.ts";
import { readCreated } from "../../src/pve/membership.ts";
import { readUplinks } from "../../src/pve/state/bandwidth.ts";
import { readRecords } from "../../src/pve/state/imports.ts";
import { isJoining, readArmed } from "../../src/pve/state/join-guard.ts";
import { readLeaving } from "../../src/pve/state/leave.ts";
import { TUNE_STATE } from "../../src/pve/state/tune.ts";
import { fakeHost } from "./fake-host.ts";

/**
 * Files as these commits of tailmox wrote them on hosts, from runs in the lab. Both were released: what stands on a host
 * is read by every later version, also in the middle of a join or of leaving.
 */
const folder = join(import.meta.dir, "../data/released");

function hostOf(commit: string) {
  const entries = readdirSync(join(folder, commit), { recursive: true, withFileTypes: true });
  const files = entries
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name))
    .map((path) => [path.slice(join(folder, commit).length), readFileSync(path, "utf8")]);
  return fakeHost(Object.fromEntries(files), {}).transport;
}

describe.each(["4ea26a3", "c7967ee"])("what %s wrote is read", (commit) => {
  const host = hostOf(commit);

  test("an open join, which the guard ends", async () => {
    expect(await readArmed(host)).toMatchObject({ node: "pve2", cluster: "tailmox" });
    expect(await isJoining(host)).toBe(true);
  });

  test("the cluster that it created", async () => {
    expect(await readCreated(host)).toMatchObject({ cluster: "tailmox", by: "tailmox up" });
  });

  test("the timers before the last tuning", async () => {
    const old = (await readState(host, TUNE_STATE))?.old;
    expect(old).toMatchObject({ totem: { token_retransmits_before_loss_const: 10, knet_mtu: 1200 } });
  });

  test("its lines in /etc/hosts, and the file before them", async () => {
    const restored = await planRestoredHosts(host, "pve1");
    expect(restored?.address).toBe("192.168.1.11");
    expect(restored?.text).toContain("192.168.1.11 pve1.example.lan pve1\n");
    expect(restored?.text).not.toContain("100.64.");
  });

  test("the order in which corosync starts", async () => {
    expect(await hasDropIn(host)).toBe(true);
  });
});

describe("what c7967ee wrote is read", () => {
  const host = hostOf("c7967ee");

  test("what a host brought into the cluster", async () => {
    const [record] = await readRecords(host);
    expect(record?.storages).toEqual([
      ["local", "local"],
      ["own", "own"],
    ]);
    expect(record?.changes.flat().map(({ path }) => path)).toEqual([
      "nodes/pve2/qemu-server/102.conf",
      "storage.cfg",
    ]);
  });

  test("a host that began to leave", async () => {
    const leaving = await readLeaving(host);
    expect(leaving).toMatchObject({ node: "pve2", guests: ["102"], place: { kind: "member" } });
    expect(Object.keys(leaving?.hostKeys ?? {})).toEqual(["pve1"]);
  });

  test("the lines of the members", async () => {
    const { lines, ways } = await readUplinks(host);
    expect(lines.pve1).toMatchObject({ up: 382.4, down: 491.8, how: "measured" });
    expect(ways).toHaveLength(6);
  });

  test("how its last run ended", () => {
    const record = readApply(join(folder, "c7967ee/run/tailmox/apply.json"));
    expect(record).toMatchObject({ command: "tailmox bandwidth apply", end: { status: 0 } });
  });

  test("the figures of its monitor", async () => {
    const answers = await readAnswers(join(folder, "c7967ee/run/tailmox-monitor/facts"));
    expect(answers?.answers.get("quorum")?.stdout).toContain("Quorate:          Yes");
  });
});
