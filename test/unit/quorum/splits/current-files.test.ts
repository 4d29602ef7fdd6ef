import { expect, test } from "bun:test";
import { type Cluster, openCluster } from "../../../../src/cluster/cluster.ts";
import type { Host } from "../../../../src/host/host.ts";
import { syncNode } from "../../../../src/pve/publish-address.ts";
import {
  hasCurrentFiles,
  isSynchronised,
  untilMembershipChanges,
} from "../../../../src/quorum/splits/current-files.ts";
import { PERIODS } from "../../../../src/quorum/splits/periods.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { errorOf } from "../../failover/on-simulator.ts";

/** What a test changes about pve1. */
interface Twists {
  /** When pmxcfs has started. Without it, /etc/pve cannot be read. */
  started: number | undefined;
  onListingPeriods?: () => Promise<unknown>;
}

const it = (title: string, body: (sim: Simulator, cluster: Cluster, twists: Twists) => Promise<void>) =>
  test(title, () =>
    simulate({ nodes: 2, isProtected: false }, (sim) =>
      sim.run("pve1", ({ here }) => {
        const twists: Twists = { started: 1 };
        const text: Host["text"] = async (path) => {
          if (path !== "/etc/pve/.version") return here.text(path);
          if (twists.started === undefined) throw new Error("it hangs");
          return `{"starttime": ${twists.started}}`;
        };
        const list: Host["list"] = async (path) => {
          if (path === PERIODS) await twists.onListingPeriods?.();
          return here.list(path);
        };
        return body(sim, openCluster({ ...here, text, list }), twists);
      }),
    ),
  );

it("an earlier proof ends if pmxcfs restarts during the check", async (sim, cluster, twists) => {
  expect(await hasCurrentFiles(cluster)).toBe(true);
  sim.clock.after(1_000, () => Object.assign(twists, { started: 2 }));
  expect([await hasCurrentFiles(cluster), await hasCurrentFiles(cluster)]).toEqual([false, true]);
});

it("the files are not current while it is unknown whether changes were lost", async (_, cluster, twists) => {
  twists.onListingPeriods = () => Promise.reject(new Error("it broke"));
  expect(await hasCurrentFiles(cluster)).toBe(false);
});

it("a check is void if another one has proved a later state meanwhile", async (_, cluster, twists) => {
  twists.onListingPeriods = () => {
    twists.started = 2;
    return isSynchronised(cluster);
  };
  expect(await hasCurrentFiles(cluster)).toBe(false);
});

it("work that rests on a check changes no other node after a restart of pmxcfs", async (_, cluster, twists) => {
  await hasCurrentFiles(cluster);
  const other = await untilMembershipChanges(cluster).node("pve2");
  await syncNode(other);
  twists.started = 2;
  expect(await errorOf(syncNode(other))).toMatchObject({ code: "E_PVE_WRITE" });
});

it("a membership that cannot be read does not count as unchanged", async (_, cluster, twists) => {
  twists.started = undefined;
  await hasCurrentFiles(cluster);
  expect(await errorOf(syncNode(untilMembershipChanges(cluster).here))).toMatchObject({
    code: "E_PVE_WRITE",
  });
});
