/** Switches on the mirrors of the guests' directories. */

import { findWanted } from "../directories/index.ts";
import { contains } from "../placement/directories.ts";
import { changeSettings } from "../settings/index.ts";
import { AUTO_REPLICATE, BACKUP_COPIES, REPLICATE_DIRECTORIES } from "../state/settings/keys.ts";
import { atOneSite, type Stage } from "./stage.ts";

export const directoriesStage: Stage = {
  id: "directories",
  title: "Directories",
  offer: "mirror the guests' bind mounts to another site",
  outcome: () => "mirror the guests' bind mounts and other directories to another site every hour",
  covers: ["store-settings"],
  async inspect(facts, { cluster }) {
    const isOn = facts.settings.get(REPLICATE_DIRECTORIES);
    const wanted = (
      await Promise.all([...facts.sites.votes.keys()].map((node) => findWanted(cluster, node)))
    ).flat();
    const mirrored = wanted.filter((one) =>
      wanted.some((other) => other.last && (other === one || contains(other, one))),
    );
    const detail = `${mirrored.length} of ${wanted.length} mirrored`;
    if (isOn === false) return { state: "off", detail };
    if (isOn === undefined) {
      const isDeclined = [AUTO_REPLICATE, BACKUP_COPIES].every((one) => facts.settings.get(one) === false);
      return (
        atOneSite(facts) ??
        (isDeclined ? { state: "off", detail } : { state: "missing", detail: `not automatic; ${detail}` })
      );
    }
    const lacking = wanted.filter(
      (one) => !mirrored.includes(one) && (one.triedMs === undefined || one.obstacle),
    );
    if (lacking.length === 0)
      return { state: "done", detail: wanted.length > 0 ? `hourly; ${detail}` : "no guest has one yet" };
    return lacking.some(({ obstacle }) => obstacle)
      ? { state: "waiting", detail: `${detail}; see tailmox doctor` }
      : { state: "waiting", detail, endsByItself: true };
  },
  async run({ cluster, options, ui }) {
    const changes = [[REPLICATE_DIRECTORIES, "on"]] as const;
    await changeSettings(cluster, REPLICATE_DIRECTORIES, changes, { ...options, command: "setup" }, ui);
  },
};
