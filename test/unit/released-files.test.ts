import { describe, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { readApply } from "../../src/cli/run-record.ts";
import { planRestoredHosts } from "../../src/cluster/access/hosts-steps.ts";
import { admittedLans } from "../../src/cluster/access/lan-rule.ts";
import type { StateFile } from "../../src/host/state-file.ts";
import { formatState, parseState, readState } from "../../src/host/state-file.ts";
import { hasDropIn } from "../../src/membership/steps/corosync-drop-in.ts";
import { readAnswers } from "../../src/monitor/reader.ts";
import { readUplinks } from "../../src/state/records/bandwidth.ts";
import { CREATED_STATE } from "../../src/state/records/created.ts";
import { readRecords } from "../../src/state/records/imports.ts";
import { isJoining, readArmed } from "../../src/state/records/join-guard.ts";
import { LAN_STATE } from "../../src/state/records/lan-move.ts";
import { LEAVE_STATE } from "../../src/state/records/leave.ts";
import { LEFT_CLUSTER_STATE } from "../../src/state/records/left-cluster.ts";
import { PLANNED_ABSENCE_STATE } from "../../src/state/records/planned-absence.ts";
import { TUNE_STATE } from "../../src/state/records/tune.ts";
import { TRIAL_STATE, UPGRADE_STATE } from "../../src/state/records/upgrade.ts";
import { STATE_FILES } from "../../src/state/registry/registry.ts";
import { offeredNames } from "../released/offered.ts";
import { RELEASED as folder, samplePath, WITH_STORIES } from "../released/recordings.ts";
import { fakeHost } from "./fake-host.ts";

/**
 * Files as these commits of tailmox wrote them on hosts, 4ea26a3 and c7967ee in the lab. All were released: what stands on a host
 * is read by every later version, also in the middle of a join or of leaving.
 */
function filesOf(commit: string): Record<string, string> {
  const entries = readdirSync(join(folder, commit), { recursive: true, withFileTypes: true });
  const files = entries
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name))
    .map((path) => [path.slice(join(folder, commit).length), readFileSync(path, "utf8")]);
  return Object.fromEntries(files);
}

function hostOf(commit: string) {
  return fakeHost(filesOf(commit), {}).transport;
}

function statesOf(commit: string) {
  return STATE_FILES.flatMap((state) => {
    const path = samplePath(commit, state);
    return existsSync(path) ? [[state.path, commit, state, readFileSync(path, "utf8")] as const] : [];
  });
}

/** The release may still run on another node, where it reads what this one writes. */
function expectWrittenBack(file: StateFile<unknown>, text: string): void {
  const written = formatState(file, parseState(file, text));
  if (file.text) expect(written).toBe(text);
  else expect(JSON.parse(written)).toMatchObject(JSON.parse(text));
}

test("every state file has a sample, which docs/dev/releasing.md#record-a-release says how to make", () => {
  const sampled = readdirSync(folder).flatMap((commit) => statesOf(commit).map(([path]) => path));
  expect(STATE_FILES.map(({ path }) => path).filter((path) => !sampled.includes(path))).toEqual([]);
});

/** These files were collected from many runs of each release on the simulator. */
describe.each(["890053c", "4a6c74f8", ...WITH_STORIES])("what %s wrote is read", (commit) => {
  const states = statesOf(commit);

  test("each of its state files is still known", () => {
    const known = states.map(([path]) => path.replace("VMID", "100"));
    const recorded = Object.keys(filesOf(commit)).filter((path) => /^\/(?:etc|run|var)\//.test(path));
    expect(recorded.filter((path) => !known.includes(path))).toEqual([]);
  });

  test.each(states)("%s is written back with all that %s reads", (_path, _commit, file, text) =>
    expectWrittenBack(file, text),
  );
});

describe.each(WITH_STORIES)("the names of %s", (commit) => {
  const names: Record<string, string[]> = JSON.parse(
    readFileSync(join(folder, commit, "names.json"), "utf8"),
  );
  const present = offeredNames();
  // Only the timer of e4c9c5b4 ran this line, and the migration removes that timer.
  const retired = ["copy --snippets"];

  test.each(Object.entries(names))("its %s are still known", (kind, recorded) => {
    expect(recorded.filter((name) => !present[kind]?.includes(name) && !retired.includes(name))).toEqual([]);
  });
});

describe.each(["4ea26a3", "c7967ee"])("what %s wrote is read", (commit) => {
  const host = hostOf(commit);

  test("an unfinished join, which the automatic rollback ends", async () => {
    expect(await readArmed(host)).toMatchObject({ node: "pve2", cluster: "tailmox" });
    expect(await isJoining(host)).toBe(true);
  });

  test("the cluster that it created", async () => {
    expect(await readState(host, CREATED_STATE)).toMatchObject({ cluster: "tailmox", by: "tailmox up" });
  });

  test("the timeouts before the last tuning", async () => {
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

  test("what a host imported into the cluster", async () => {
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
    const leaving = await readState(host, LEAVE_STATE);
    expect(leaving).toMatchObject({ node: "pve2", guests: ["102"], place: { kind: "member" } });
    expect(Object.keys(leaving?.hostKeys ?? {})).toEqual(["pve1"]);
  });

  test("the bandwidth of the nodes", async () => {
    const { lines, ways } = await readUplinks(host);
    expect(lines.pve1).toMatchObject({ up: 382.4, down: 491.8, how: "measured" });
    expect(ways).toHaveLength(6);
  });

  test("how its last run ended", () => {
    const record = readApply(join(folder, "c7967ee/run/tailmox/apply.json"));
    expect(record).toMatchObject({ command: "tailmox bandwidth apply", end: { status: 0 } });
  });

  test("the history of its monitor", async () => {
    const answers = await readAnswers(join(folder, "c7967ee/run/tailmox-monitor/facts"));
    expect(answers?.answers.get("quorum")?.stdout).toContain("Quorate:          Yes");
  });
});

/**
 * e4c9c5b4 wrote these files in separate runs on its simulated cluster, so they do not describe one host. The list of nodes
 * that are away comes straight from its formatter.
 */
describe("what e4c9c5b4 wrote is read", () => {
  const host = hostOf("e4c9c5b4");
  const states = statesOf("e4c9c5b4");

  test("each of its state files is still known", () => {
    expect(states).toHaveLength(25);
  });

  test.each(states)("%s is written back with all that %s reads", (_path, _commit, file, text) =>
    expectWrittenBack(file, text),
  );

  test("its lines in /etc/hosts", async () => {
    const restored = await planRestoredHosts(host, "pve1");
    expect(restored?.address).toBe("192.168.1.11");
    expect(restored?.text).not.toContain("100.64.");
  });

  test("its firewall rule for the LAN", async () => {
    expect(admittedLans((await host.text("/etc/pve/nodes/pve1/host.fw")) ?? "")).toEqual(["192.168.1.0"]);
  });

  test("the order in which corosync starts", async () => {
    expect(await hasDropIn(host)).toBe(true);
  });
});

/** 4ea26a3, c7967ee and 890053c wrote no version into their files. */
describe("a file without a version keeps its content, and gains the version", () => {
  const recorded = ["4ea26a3", "c7967ee"].flatMap(statesOf);
  const address = { link0: "192.168.1.11", published: "192.168.1.11" };
  const samples: readonly (readonly [StateFile<unknown>, object])[] = [
    [LAN_STATE, { moving: null, members: { pve1: address } }],
    [
      UPGRADE_STATE,
      { node: "pve1", moving: ["100"], mayCostQuorum: false, reboot: { bootId: "b", running: [] } },
    ],
    [TRIAL_STATE, { bootId: "b", fallback: "6.14.8-2-pve", kernel: "6.17.2-1-pve" }],
    [LEFT_CLUSTER_STATE, { authority: "a", files: [["user.cfg", "caf\xe9"]] }],
  ];

  test.each([
    ...recorded,
    ...samples.map(([file, value]) => [file.path, "890053c", file, JSON.stringify(value)] as const),
  ])("%s of %s", (_path, _commit, file, text) => {
    const written = JSON.parse(formatState(file, parseState(file, text)));
    // Only 4ea26a3 wrote `applyUnit`, which nothing reads.
    const { applyUnit: _, ...fields } = JSON.parse(text);
    expect(written).toMatchObject({ ...fields, schemaVersion: 1 });
  });

  test("the tune record keeps the spelling that installed rollback scripts search for", async () => {
    const record = await readState(hostOf("c7967ee"), TUNE_STATE);
    expect(record && formatState(TUNE_STATE, record)).toContain(`"id": "${record?.id}"`);
  });

  test("the list of nodes that are away gains a line whose first word is no node's address", () => {
    const text = "100.64.0.2 pve2 catches-up\n100.64.0.3 pve3\n";
    const nodes = parseState(PLANNED_ABSENCE_STATE, text);
    expect(nodes && formatState(PLANNED_ABSENCE_STATE, nodes)).toBe(`# schemaVersion 1\n${text}`);
  });
});
