import { readHosts } from "../../cluster/access/hosts-steps.ts";
import { renameInHosts, resolveIn } from "../../cluster/hosts-file.ts";
import { UserError } from "../../errors.ts";
import { readHostsManager } from "../../host/cloud-init.ts";
import type { Reader } from "../../host/host.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { usesHa } from "../../pve/ha/resources.ts";
import type { Rename } from "../../pve/node-references.ts";
import { inStorages } from "../../pve/remote-servers.ts";
import { activeTasks } from "../import/obstacles.ts";
import { mayBeClustered } from "./rename.ts";

/** Lists everything that a rename would break. `hostsThen` is /etc/hosts after the earlier steps of the plan. */
export async function renameObstacles(
  reader: Reader,
  rename: Rename,
  hostsThen?: string,
): Promise<UserError[]> {
  const { from, to } = rename;
  const refusal = (why: string, likely: string, fix: string) =>
    new UserError("E_NODE_NAME", `${from} cannot be renamed to ${to}, because ${why}`, {
      likely,
      fix: `${fix}, then run the same command again`,
    });
  if (await mayBeClustered(reader))
    return [
      refusal("it is in a cluster", "Proxmox cannot rename a node", "omit --rename, or run tailmox leave"),
    ];
  const pve = async (name: string) => (await reader.text(`/etc/pve/${name}`)) ?? "";
  const hosts = hostsThen ?? (await readHosts(reader));
  const own = [from, `${from}.lan`].flatMap((name) => resolveIn(hosts, name));
  const other = resolveIn(hosts, to).find((address) => own.length > 0 && !own.includes(address));
  const after = renameInHosts(hosts, rename);
  const tasks = await activeTasks(reader, from);
  return [
    other !== undefined &&
      refusal(
        `/etc/hosts gives that name to ${other}`,
        "another machine has it",
        "choose another with --rename NAME",
      ),
    tasks.length > 0 && refusal("it is busy", tasks.join("\n"), "wait for the running tasks to finish"),
    (await usesHa(reader)) &&
      refusal("it uses HA", "HA would take the old name for a failed node", "remove the guests from HA"),
    (await pve("ceph.conf")) !== "" &&
      refusal("it uses Ceph", "Ceph's services are named after the host", "rename the other host instead"),
    parseSections(await pve("sdn/fabrics.cfg")).some(({ id }) => id.endsWith(`_${from}`)) &&
      refusal("it is in an SDN fabric", "the fabric identifies it by its name", "remove it from the fabric"),
    (await readHostsManager(reader)).kind !== "nobody" &&
      refusal(
        "cloud-init manages its name",
        "the next boot would remove the new name from /etc/hosts, and Proxmox would not start",
        "turn cloud-init off with touch /etc/cloud/cloud-init.disabled",
      ),
    ...inStorages(await pve("storage.cfg"))
      .filter(({ server }) => resolveIn(hosts, server).length > 0 && resolveIn(after, server).length === 0)
      .map(({ what, server }) =>
        refusal(
          `${what} has the server ${server}`,
          "that name would no longer lead to this host",
          `replace it with ${resolveIn(hosts, server)[0]} in /etc/pve/storage.cfg`,
        ),
      ),
  ].filter((one) => one !== false);
}
