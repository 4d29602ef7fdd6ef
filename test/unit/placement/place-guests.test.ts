import { describe, expect, test } from "bun:test";
import { assessOnNodes, placeGuests } from "../../../src/placement/assess.ts";
import type { AssessOptions } from "../../../src/placement/assessment.ts";
import { assess, CT, clusterOf, type Files, guestOf, type NodeSpec, nodeOf, outcome } from "./assessed.ts";

function place(
  configs: readonly string[],
  nodes: Readonly<Record<string, NodeSpec>>,
  options: AssessOptions = {},
) {
  const guests = configs.map((config, index) => guestOf(config, {}, String(index + 1)));
  const facts = Object.entries(nodes).map(([name, spec]) => nodeOf(name, spec));
  const { placed, left } = placeGuests(clusterOf(), guests, facts, options);
  return [
    ...placed.map(({ guest, node, remarks }) => [`${guest.id} on ${node}`, ...remarks].join("; ")),
    ...left.map(({ guest, why }) => `${guest.id}: ${why}`),
  ];
}

const OLD = { synced: { "vm-1-disk-0": 10, "vm-1-disk-1": 10 } };
const NEW = { synced: { "vm-1-disk-0": 20 } };

test("a guest goes to the newest replica on which it starts with all of its data", () => {
  expect(place([""], { a: NEW, b: OLD, c: NEW })).toEqual(["1 on c"]);
  expect(place(["cores: 8"], { b: { ...OLD, hardware: "cpus 16" }, c: NEW })).toEqual([
    "1 on b; c has a newer replica, which is not used: c has 4 CPUs, but it needs 8",
  ]);
  expect(place(["scsi1: zfs:vm-1-disk-1"], { b: OLD, c: NEW })).toEqual([
    "1 on b; c has a newer replica, which is not used: zfs:vm-1-disk-1 has not been replicated to c yet",
  ]);
});

test("the remarks name a replica that cannot be compared, and an interrupted run", () => {
  expect(place([""], { b: OLD })).toEqual(["1 on b; c may have a newer replica, but is unreachable"]);
  const mixed = { synced: { "vm-1-disk-0": 20, "vm-1-disk-1": 10 } };
  expect(place(["scsi1: zfs:vm-1-disk-1"], { b: mixed, c: { synced: {} } })).toEqual([
    "1 on b; its last replication run was interrupted, so its disks are from different points in time",
  ]);
});

test("a guest without a replica gets the reason of the node that should have one", () => {
  expect(place([""], { d: OLD, b: { synced: {} } })).toEqual([
    "1: zfs:vm-1-disk-0 has not been replicated to b yet",
  ]);
  expect(place([""], {})).toEqual(["1: no other node is reachable"]);
});

test("a guest without a job is advised to replicate to a node that has its pool", () => {
  const nodes = [{ ...nodeOf("b"), datasets: new Map() }, nodeOf("c")];
  expect(assessOnNodes(clusterOf({ jobs: "" }), guestOf(), nodes)[0]?.obstacles[0]?.fix).toBe(
    "tailmox replicate 1 c",
  );
});

test("a guest that HA keeps running gets memory before one that is off", () => {
  const files = { haResources: "vm: 2\n" };
  const node = nodeOf("b", { synced: { "vm-1-disk-0": 9, "vm-2-disk-0": 9 }, hardware: "available 1500000" });
  const guests = ["1", "2"].map((id) => guestOf("", files, id));
  expect(placeGuests(clusterOf(files), guests, [node]).placed.map(({ guest }) => guest.id)).toEqual(["2"]);
});

test("memory goes to those that start first, unless the risk is accepted", () => {
  const guests = ["", "onboot: 1", "onboot: 1\nstartup: order=1,up=30"];
  const synced = { "vm-1-disk-0": 9, "vm-2-disk-0": 9, "vm-3-disk-0": 9 };
  const nodes = { b: { synced, hardware: "available 2621440" }, c: { synced: {} } };
  expect(place(guests, nodes)).toEqual([
    "3 on b",
    "2 on b",
    expect.stringContaining("1: it needs 1.1 GB of memory"),
  ]);
  expect(place(guests, nodes, { overcommit: true })).toEqual(["3 on b", "1 on b", "2 on b"]);
});

describe("HA", () => {
  const haResources = "vm: 1\n\tgroup g\n\nvm: 2\n";
  const rule = (nodes: string, more = "") => `node-affinity: r\n\tresources vm:1\n\tnodes ${nodes}\n${more}`;
  const memory = (state: string, more = {}) =>
    JSON.stringify({
      service_status: { "vm:1": { node: "a", state }, "vm:2": { node: "b", state: "started" } },
      ...more,
    });
  const avoid = (nodes: string, more = "") => rule(nodes, `\taffinity negative\n${more}`);
  const apart = "resource-affinity: r\n\tresources vm:1,vm:2\n\taffinity negative\n";

  test.each<[Files, string]>([
    [{ haRules: rule("a,c", "\tstrict 1\n") }, "blocked: HA rule r does not allow b"],
    [{ haRules: rule("a,c", "\tstrict 1\n\tdisable\n") }, "starts"],
    [{ haRules: rule("a:2,b:1") }, "blocked: HA rule r prefers a, so HA would move it back at once"],
    [{ haRules: rule("a:2,b:1"), haResources: "vm: 1\n\tfailback 0\n" }, "starts"],
    [{ haRules: rule("a,c", "\tstrict 1\n"), haResources: "vm: 1\n\tstate ignored\n" }, "starts"],
    [{ haRules: avoid("b", "\tstrict 1\n") }, "blocked: HA rule r does not allow b"],
    [{ haRules: avoid("c", "\tstrict 1\n") }, "starts"],
    [{ haRules: avoid("b:1", "\tstrict 1\n") }, "starts"],
    [{ haRules: avoid("b") }, "blocked: HA rule r prefers a, so HA would move it back at once"],
    [{ haRules: avoid("a") }, "starts"],
    [{ haGroups: "group: g\n\tnodes a,c\n\trestricted 1\n" }, "blocked: HA group g does not allow b"],
    [{ haGroups: "group: g\n\tnodes a:2,b\n\tnofailback 1\n" }, "starts"],
    [
      { haRules: apart, haMemory: memory("started") },
      "blocked: HA rule r keeps it apart from guest 2, which is on b",
    ],
    [{ haMemory: memory("error") }, "blocked: it is in HA's error state"],
  ])("a migration with %j", (files, expected) => {
    expect(outcome(assess("", { purpose: "migration", cluster: { haResources, ...files } }))).toBe(expected);
  });

  test.each<[string, Files, string]>([
    ["hostpci0: 01:00", {}, "blocked: hostpci0 is a local device of a, and HA does not adjust a guest"],
    ["hostpci0: 01:00", { haMemory: memory("freeze") }, "starts without hostpci0"],
    ["usb0: host=1-2", {}, "starts without usb0"],
    [`${CT}lxc.mount.entry: /dev/ttyS0 dev/ttyS0 none bind,optional`, {}, "starts without /dev/ttyS0"],
    [
      `${CT}lxc.mount.entry: /dev/ttyS0 dev/ttyS0 none bind`,
      {},
      "blocked: /dev/ttyS0 belongs to a, and HA does not adjust a guest",
    ],
    ["", { haRules: rule("a:2,b:1") }, "starts"],
    ["", { haResources: "vm: 1\n\tstate disabled\n" }, "blocked: it is disabled in HA"],
    ["", { haMemory: memory("started", { disarm: {} }) }, "blocked: HA is disarmed and recovers no guests"],
  ])("a failover with %j and %j", (config, files, expected) => {
    expect(outcome(assess(config, { cluster: { haResources, ...files } }))).toBe(expected);
  });

  // b and c have a replica, and d has none.
  test.each([
    ["b,c", "\tstrict 1\n", ["b"], "--nodes c"],
    ["b", "\tstrict 1\n", ["b"], "--disable 1"],
    ["b", "\tstrict 1\n", ["b", "c", "d"], "--nodes b,d"],
    ["b,c", "", ["b", "c", "d"], "--nodes d"],
  ])("the advice for a rule that avoids %s (%j) lets the guest start", (nodes, more, names, options) => {
    const best = (haRules: string) => {
      const files = { haResources, haRules };
      return assessOnNodes(
        clusterOf(files),
        guestOf("", files),
        names.map((name) => nodeOf(name)),
      )[0];
    };
    expect(best(avoid(nodes, more))?.obstacles[0]?.fix).toEndWith(
      `ha-manager rules set node-affinity r ${options}`,
    );
    const [option, value = ""] = options.split(" ");
    const followed = option === "--nodes" ? avoid(value, more) : avoid(nodes, `${more}\tdisable\n`);
    expect(best(followed)?.obstacles).toEqual([]);
  });

  test("may choose a node without a replica, unless a rule prevents it", () => {
    const best = (files: Files) => {
      const all = { haResources, ...files };
      return assessOnNodes(clusterOf(all), guestOf("", all), [nodeOf("d"), nodeOf("c", NEW), nodeOf("b")])[0];
    };
    expect(best({})?.obstacles).toEqual([
      {
        key: "ha",
        why: "HA may recover it on d, where it cannot start: d has no replica of zfs:vm-1-disk-0",
        fix: expect.stringContaining(
          "ha-manager rules add node-affinity guest-1 --resources vm:1 --nodes a,c,b --strict 1",
        ),
      },
    ]);
    expect(best({ haRules: rule("a:2,d:1") })?.obstacles[0]?.fix).toBe(
      "tailmox replicate 1 d; or keep it off d: ha-manager rules set node-affinity r --nodes a:2,c,b",
    );
    for (const shared of [
      { haRules: "node-affinity: r\n\tresources vm:1,vm:2\n\tnodes a,d\n" },
      { haGroups: "group: g\n\tnodes a,d\n", haResources: "vm: 1\n\tgroup g\n\nvm: 2\n\tgroup g\n" },
    ])
      expect(best(shared)?.obstacles[0]?.fix).toMatch(
        /take it out of HA (?:rule r|group g), then: ha-manager rules add/,
      );
    expect(best({ haRules: rule("a,b") })).toMatchObject({ node: "b", obstacles: [] });
  });
});
