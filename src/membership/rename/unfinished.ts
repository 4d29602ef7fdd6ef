/** Recognizes a rename that tailmox or the owner has begun. */

import { throwAll, UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import type { Host, Reader } from "../../host/host.ts";
import type { Plan } from "../../host/step.ts";
import { readConfigFiles } from "../../pve/guests/guest.ts";
import { readMembers } from "../../pve/membership.ts";
import { isNodeName, readNodeName } from "../../pve/node.ts";
import { openState } from "../../state/records/access.ts";
import { RENAME_STATE } from "../../state/records/before-join.ts";
import { renameObstacles } from "./obstacles.ts";
import { mayBeClustered, planRename, readBootName, renameHost } from "./rename.ts";

/** The owner has agreed to this rename in an earlier run. */
export async function planInterruptedRename(host: Host): Promise<Plan | undefined> {
  const rename = await openState(host, RENAME_STATE).read();
  if (!rename || (await mayBeClustered(host))) return undefined;
  if ((await readNodeName(host)) === rename.from && (await readMembers(host)))
    throwAll(await renameObstacles(host, rename));
  return { title: "Plan: finish an interrupted rename", steps: [renameHost(rename)], losses: [] };
}

/** Plans the rest of a rename that the owner has made in /etc/hostname or with `hostname`. */
export async function planHalfRename(
  host: Host,
  options: { readonly yes: boolean; readonly rename?: string | undefined },
): Promise<Plan | undefined> {
  const mounted = (await readMembers(host))?.nodeName;
  if (mounted === undefined || (await mayBeClustered(host))) return undefined;
  const name = await readNodeName(host);
  const [atBoot = ""] = ((await readBootName(host)) ?? "").split(".");
  const nodes = await host.list("/etc/pve/nodes");
  // If both names have a directory, /etc/hostname may be the one that is out of date.
  const isChosen = options.rename === name && nodes.includes(atBoot);
  const isPending =
    !isChosen && name === mounted && atBoot !== name && isNodeName(atBoot) && atBoot !== "localhost";
  const to = isPending ? atBoot : name;
  if (!isNodeName(to)) return undefined;
  const others = nodes.filter((one) => one !== to && /^[\w-]+$/.test(one));
  const verdicts = await Promise.all(others.map((one) => one === mounted || wasOwnName(host, one)));
  const isDoubtful = others.length === 1 && verdicts[0] === undefined;
  const old = others.filter((_, index) => verdicts[index] || isDoubtful);
  if (old.length === 0) return undefined;
  if (isPending) throwAll(await renameObstacles(host, { from: name, to }));
  const ids = (await Promise.all(old.map((one) => readConfigFiles(host, one)))).flat().map(({ id }) => id);
  const left = `${ids.length > 0 ? formatGuests(ids) : "files"} under the name ${old.join(" and ")}`;
  const question = new UserError(
    "E_ONCE_CLUSTERED",
    `this host is ${isPending ? "to be " : ""}named ${to}, but has ${left}${isDoubtful ? ", which could also be another host's" : ""}`,
    {
      likely: "the host was renamed, and Proxmox's files were not moved",
      fix: `if that was this host's name, finish the rename: add --rename ${to} to ${advised("up")}. Otherwise see tailmox help recovery`,
    },
  );
  // The name that is in use comes first, because its files are the current ones.
  const steps = old
    .toSorted((a, b) => Number(b === mounted) - Number(a === mounted))
    .map((from) => planRename(host, { from, to }, `Proxmox still has ${left}`));
  return {
    title: `Plan: finish renaming this host to ${to}`,
    steps: (await Promise.all(steps)).flat(),
    losses: ids.length > 0 ? ["Guests that are off stay off."] : [],
    risks: options.rename !== to && (options.yes || isDoubtful) ? [question] : [],
  };
}

/** Tells this host's old directory from that of a former cluster's node. It is undefined if nothing says which it is. */
async function wasOwnName(reader: Reader, name: string): Promise<boolean | undefined> {
  const [listed, hostKey, rootKey] = await Promise.all([
    reader.text(`/etc/pve/nodes/${name}/ssh_known_hosts`),
    reader.text("/etc/ssh/ssh_host_rsa_key.pub"),
    reader.text("/root/.ssh/id_rsa.pub"),
  ]);
  const key = hostKey?.trim().split(" ")[1];
  if (listed && key) return listed.includes(key);
  return rootKey?.trim().endsWith(` root@${name}`) || undefined;
}
