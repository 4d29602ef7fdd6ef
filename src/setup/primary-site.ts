/** Gives the first host's site the deciding vote, for two nodes whose owner has no QDevice host. */

import type { Cluster } from "../cluster/cluster.ts";
import { readPrimarySite, setPrimarySite } from "../membership/index.ts";
import type { Stage } from "./stage.ts";

export const primarySiteStage: Stage = {
  id: "primary-site",
  title: "Primary site",
  offer: "with no QDevice, let the first host work alone",
  outcome: async ({ cluster }) =>
    `make the site of ${await firstNode(cluster)} the primary site, which has the deciding vote`,
  covers: ["set-votes"],
  async inspect(_, { cluster }) {
    const primary = await readPrimarySite(cluster);
    if (primary.kind === "chosen") {
      // corosync.conf can be ahead of the running corosync.
      const { presentVotes, members } = await cluster.status();
      return presentVotes > members.filter(({ online }) => online).length
        ? { state: "done", detail: `${primary.site} has the deciding vote` }
        : {
            state: "waiting",
            detail: `the second vote of ${primary.node} is not counted; run tailmox doctor`,
          };
    }
    if (primary.kind === "impossible") return { state: "not needed", detail: primary.why };
    return {
      state: "missing",
      detail: `${await firstNode(cluster)} is read-only while the other node is off`,
    };
  },
  async run({ cluster, options, ui }) {
    if (options.qdevice) return ui.progress.note("Skipped, because you have chosen a QDevice.");
    const node = await firstNode(cluster);
    // A script that repeats `setup --yes` must not change the votes after an update.
    if (options.yes || !(ui.ask || options.dryRun))
      return ui.progress.note(`To choose this: tailmox config set primary-site ${node}`);
    await setPrimarySite(cluster, node, options, ui);
  },
};

/** Of two nodes, the one that created the cluster has the lower ID. */
async function firstNode(cluster: Cluster): Promise<string> {
  const [first] = (await cluster.status()).members.toSorted((one, other) => one.id - other.id);
  return first?.name ?? cluster.ownName();
}
