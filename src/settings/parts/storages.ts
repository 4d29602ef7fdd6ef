/** Keeps each node's record of the storages' servers current. */

import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { serverSetting } from "../../cluster/storages/locate.ts";
import { observe } from "../../cluster/storages/observe.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Part } from "../../parts/part.ts";
import { isShared } from "../../pve/guests/storage.ts";
import { sameName } from "../../pve/types.ts";
import { STORAGES_STATE } from "../../state/records/storages.ts";
import { STORAGE_SERVER } from "../../state/settings/keys.ts";

/** Known servers are probed again during the first minutes of each hour, which needs no record of the last time. */
const [HOUR_MS, DUE_MS] = [3_600_000, 7 * 60_000];

export const storagesPart: Part = {
  id: "storages",
  title: "the record of the storages' servers",
  settings: [STORAGE_SERVER],
  async plan({ cluster, node }) {
    const [facts, { members }] = await Promise.all([readClusterFacts(cluster.here), cluster.config()]);
    const own = await observe(cluster.here, node, facts, () => clock.now() % HOUR_MS < DUE_MS);
    const stored = facts.observers.find(({ id }) => id === node) ?? { id: node, mounts: [], sightings: [] };
    if (Bun.deepEquals(own, stored) && facts.observers.every(({ id }) => members.has(id)))
      return { steps: [] };
    const title = `record which machines serve the storages, as seen from ${node}`;
    const record = () =>
      cluster.state(STORAGES_STATE).update({ what: title, undo: "nothing" }, (current) => ({
        observers: [...(current?.observers ?? []).filter(({ id }) => id !== node && members.has(id)), own],
      }));
    return { steps: [{ title, do: record }], isBookkeeping: true };
  },
  async preview({ cluster, settings }, before) {
    const [{ storages, homes, members }, sites] = await Promise.all([cluster.config(), cluster.sites()]);
    return storages.flatMap((storage) => {
      const { id } = storage;
      const name = settings.peek(serverSetting(id));
      if (name === undefined || name === before.peek(serverSetting(id))) return [];
      if (!isShared(storage) && (storage.type !== "dir" || id === "local")) {
        throw new UserError("E_USAGE", `the storage ${id} has no server`, {
          likely: "each node has it on its own disks",
          fix: "name a shared storage, or a directory on which a share is mounted",
        });
      }
      const names = [...members.keys(), ...sites.all.map((site) => site.name)];
      if (homes.has(name) || names.some((one) => sameName(one, name))) return [];
      if (!/^\d+$/.test(name))
        return `!! ${name} is none of ${names.join(", ")}, so ${id} counts as offsite for every guest.`;
      throw new UserError("E_COPY_GUEST", `there is no guest ${name} that could serve ${id}`, {
        likely: "a typo",
        fix: "tailmox replicate lists all guests",
      });
    });
  },
};
