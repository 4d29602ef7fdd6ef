import { expect, test } from "bun:test";
import { openCluster } from "../../../src/cluster/cluster.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { linesBelow, type ShownPlan } from "../../../src/host/plan.ts";
import { setPlannedAbsence } from "../../../src/membership/planned-absence.ts";
import { DROP_IN_FILES } from "../../../src/membership/steps/corosync-drop-in.ts";
import { PLANNED_ABSENCE_FILE } from "../../../src/state/records/planned-absence.ts";
import { fakeHost } from "../fake-host.ts";
import { silentProgress } from "./up/options.ts";

/** Five members, all there; what the plans say is kept. */
function five(noted?: string, files: Readonly<Record<string, string>> = {}) {
  const ids = [1, 2, 3, 4, 5];
  const nodes = ids.map((id) => `node {\n name: pve${id}\n nodeid: ${id}\n ring0_addr: 100.64.0.${id}\n }\n`);
  const rows = ids.map((id) => `0x0000000${id}          1 100.64.0.${id}\n`);
  const fake = fakeHost(
    {
      "/etc/pve/.members":
        '{"nodename": "pve1", "version": 3, "cluster": {"name": "farm", "version": 1, "nodes": 5, "quorate": 1}}',
      "/etc/pve/corosync.conf": `totem {\n cluster_name: farm\n}\nnodelist {\n${nodes.join("")}}\n`,
      ...(noted !== undefined && { [PLANNED_ABSENCE_FILE]: noted }),
      ...files,
    },
    {
      "corosync-quorumtool -siH": `Quorate:          Yes\nExpected votes:   5\nTotal votes:      5\n${rows.join("")}`,
      "uname -n": "pve1",
    },
  );
  const shown: string[] = [];
  const progress = {
    ...silentProgress,
    plan: (plan: ShownPlan) => void shown.push(...linesBelow(plan)),
  };
  const here = openHost(fake.transport, openGate(noJournal), noJournal);
  const set = (nodes: readonly string[], undo = false) =>
    setPlannedAbsence(
      openCluster(here),
      { nodes, undo, yes: true, dryRun: false },
      { progress, journal: noJournal, ask: undefined },
    );
  return { set, shown, noted: () => fake.transport.text(PLANNED_ABSENCE_FILE) };
}

test("planned absences are recorded for all nodes, added to those before, and taken out again", async () => {
  const { set, noted } = five("100.64.0.9 gone\n100.64.0.4 pve4\n");
  expect(await set(["PVE5"])).toEqual({ outcome: "changed", cluster: "farm", spare: ["pve4", "pve5"] });
  expect(await noted()).toBe("# schemaVersion 1\n100.64.0.4 pve4\n100.64.0.5 pve5\n");
  expect(await set(["pve5"])).toMatchObject({ outcome: "nothing to do" });
  expect(await set(["pve4", "pve5"], true)).toMatchObject({ outcome: "changed", spare: [] });
  expect(await noted()).toBeUndefined();
});

test("the plan says who may fail with all of them off, and that too many stop the cluster", async () => {
  const { set, shown } = five();
  await set(["pve5"]);
  await set(["pve3", "pve4"]);
  expect(shown).toEqual([
    "Votes while all nodes marked as away are offline: 4 of 5 votes, 3 needed; one more node may fail.",
    "Votes while all nodes marked as away are offline: 2 of 5 votes, 3 needed; no further node may fail.",
    "The cluster then has no quorum and /etc/pve is read-only, which still raises an alert.",
  ]);
});

test("that a host catches up at boot is noted where it was seen, and kept where it cannot be checked", async () => {
  const before = "100.64.0.1 pve1\n100.64.0.5 pve5 catches-up\n";
  const { set, noted } = five(before, Object.fromEntries(DROP_IN_FILES));
  expect(await set(["pve1", "pve5"])).toMatchObject({ outcome: "changed" });
  expect(await noted()).toBe("# schemaVersion 1\n100.64.0.1 pve1 catches-up\n100.64.0.5 pve5 catches-up\n");
  const without = five("100.64.0.1 pve1 catches-up\n");
  await without.set(["pve1"]);
  expect(await without.noted()).toBe("# schemaVersion 1\n100.64.0.1 pve1\n");
});

test("a name that no node has is refused", async () => {
  await expect(five().set(["pve9"])).rejects.toMatchObject({ code: "E_NO_SUCH_NODE" });
});
