/** What `tailmox replicate` does with a directory in the place of a VMID. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { UserError } from "../errors.ts";
import { formatGuests, listed } from "../format.ts";
import { applySteps, type Plan, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { applyOnAll, resultOfReports, settingSteps } from "../parts/steps.ts";
import { cleanPath, sourcesOf } from "../placement/directories.ts";
import { isLeftOutByChoice } from "../placement/left-out.ts";
import { nextSettings } from "../pve/guests/config.ts";
import { syncNode } from "../pve/publish-address.ts";
import { onlineNodes } from "../quorum/splits/online.ts";
import { choiceStep } from "../replication/leave-out.ts";
import { hasLostFiles, isSameMirror } from "../state/records/mirrors.ts";
import { REPLICATE_DIRECTORIES } from "../state/settings/keys.ts";
import { deleteVolume } from "../storage/mirrors/volumes.ts";
import { cloneAt, filesPathOf, mirrorName, mountPointOf } from "../storage-tools/mirror-names.ts";
import { deleteClone, findUnused, readUsers } from "./clones.ts";
import { directoriesPart } from "./part.ts";
import { readStore } from "./store.ts";
import { editMirrors, findWanted, updateMirror } from "./wanted.ts";

type DirectoryAction = "mirror" | "leave out" | "remove";

/** Throws E_DIRECTORY if tailmox knows nothing about the directory. */
export async function replicateDirectory(
  cluster: Cluster,
  path: string,
  action: DirectoryAction,
  options: Consent & { readonly command: string },
  ui: Ui,
): Promise<"changed" | "nothing to do" | "dry run"> {
  const plan = await planForDirectory(cluster, path, action);
  if (plan.steps.length === 0) return "nothing to do";
  if (!(await agreed({ ...plan, command: options.command }, options, ui))) return "dry run";
  await applySteps(cluster.here, plan.steps, ui.progress);
  // pmxcfs does not flush its database, and the choice is for the time after a power failure.
  await Promise.all((await onlineNodes(cluster)).map(syncNode));
  return "changed";
}

async function planForDirectory(cluster: Cluster, given: string, action: DirectoryAction): Promise<Plan> {
  const path = cleanPath(given);
  const [facts, { members }] = await Promise.all([readClusterFacts(cluster.here), cluster.config()]);
  const guests = (await Promise.all([...members.keys()].map((node) => cluster.guests.list(node)))).flat();
  const uses = guests.flatMap((guest) =>
    sourcesOf(facts, guest.home, nextSettings(guest)).flatMap((one) =>
      one.path === path ? { guest, id: one.id } : [],
    ),
  );
  const isLeftOut = action !== "mirror";
  const choices = uses
    .filter(({ guest, id }) => isLeftOutByChoice(facts, guest, id) !== isLeftOut)
    .map(({ guest, id }) => {
      const title = isLeftOut
        ? `let ${guest.title} fail over without ${path}`
        : `count ${path} as data of ${guest.title} again`;
      return choiceStep(cluster, guest, title, (ids) => [
        ...ids.filter((one) => one !== id),
        ...(isLeftOut ? [id] : []),
      ]);
    });
  if (action === "remove") return planRemoval(cluster, path, choices);
  if (uses.length === 0) throw unknown(path);
  if (isLeftOut) return { title: "Plan", steps: choices, losses: choices.length > 0 ? [LEFT_OUT] : [] };
  const switchOn = facts.settings.peek(REPLICATE_DIRECTORIES)
    ? []
    : await settingSteps(cluster, [[REPLICATE_DIRECTORIES, "on"]], []);
  const nodes = [...new Set(uses.map(({ guest }) => guest.home))];
  const doubts = facts.mirrors
    .filter((one) => one.path === path && hasLostFiles(one.obstacle))
    .map(
      ({ obstacle }) =>
        `!! The mirror is going to match ${path} as it is now (${obstacle?.reason}). Its last version is kept for 8 days.`,
    );
  const others = switchOn.length > 0 ? ["All other directories of guests are then mirrored too."] : [];
  return {
    title: "Plan",
    steps: [...choices, ...switchOn, requestStep(cluster, nodes, path)],
    losses: [...others, ...doubts],
  };
}

const LEFT_OUT =
  "!! Its files then need their own backup at another site. A failover starts the guests without it, and does not ask.";

function requestStep(cluster: Cluster, nodes: readonly string[], path: string): Step {
  return {
    name: "mirror",
    title: `mirror ${path} now, in the background`,
    usually: "usually 5-30 s",
    async do() {
      const wanted = (await Promise.all(nodes.map((node) => findWanted(cluster, node)))).flat();
      // The mirror of a directory around it may be the one that has its files.
      const own = wanted.filter(
        (one) => one.path === path || (path.startsWith(`${one.path}/`) && one.last && !one.obstacle),
      );
      if (own.length === 0)
        throw new UserError("E_DIRECTORY", `${path} gets no mirror`, {
          likely: "it outlasts its site or is in a replica, or its guests are replicated nowhere",
          fix: "tailmox replicate says what the guests lack",
        });
      for (const one of own) await updateMirror(cluster, one, () => ({ isRequested: true }));
      return resultOfReports(await applyOnAll(cluster, [directoriesPart.id]));
    },
  };
}

async function planRemoval(cluster: Cluster, path: string, choices: readonly Step[]): Promise<Plan> {
  const saved = cloneAt(path)?.clone;
  const mirrors = (await readClusterFacts(cluster.here)).mirrors.filter((one) => one.path === path);
  // A clone may have a mirror on a third node, which then goes first.
  if (saved && mirrors.length === 0) return planRemovalOfClone(cluster, path, mirrorName(saved));
  if (mirrors.length === 0) throw unknown(path);
  const steps: Step[] = [...choices];
  const { members } = await cluster.config();
  for (const mirror of mirrors) {
    const store = members.has(mirror.target)
      ? await readStore(cluster, await cluster.node(mirror.target))
      : undefined;
    const own = store?.volumes.filter(({ id }) => id === mirror.id) ?? [];
    const live = own.filter(({ use }) => use === "live").map(mountPointOf);
    if (live.length > 0)
      throw new UserError("E_DIRECTORY", `the mirror of ${path} has been used in a failover`, {
        likely: `${listed(live)} on ${mirror.target} may have the only copy of some files`,
        fix: `fail back first. If no guest uses it any more, delete it permanently: tailmox replicate --remove ${live[0]}/files`,
      });
    // Clones go before their versions, and the versions before the volume from which they were taken.
    const inOrder = own.toSorted(
      (a, b) => Number(!a.use) + Number(!a.version) - Number(!b.use) - Number(!b.version),
    );
    steps.push({
      name: "mirror",
      title: `permanently delete the mirror of ${path} on ${mirror.target}, with all of its versions`,
      usually: "usually 10 s",
      async do() {
        if (store) for (const volume of inOrder) await deleteVolume(store.node, volume);
        await editMirrors(cluster, (all) => all.filter((one) => !isSameMirror(one, mirror)));
        return "deleted";
      },
    });
  }
  const lost = await Promise.all(
    mirrors.map(async ({ node }) => ((await cluster.isOnline(node)) ? [] : node)),
  );
  const losses = lost
    .flat()
    .map((node) => `!! ${node} is not online, so the mirror may be all that is left of ${path}.`);
  // `doctor` gives this command for the clone too, so the owner would otherwise take that for deleted.
  const rest = saved ? ["The files in that directory stay. To delete them too, run this command again."] : [];
  return { title: "Plan", steps, losses: [...losses, ...rest, ...(choices.length > 0 ? [LEFT_OUT] : [])] };
}

async function planRemovalOfClone(cluster: Cluster, path: string, name: string): Promise<Plan> {
  for (const node of await onlineNodes(cluster)) {
    const store = await readStore(cluster, node);
    const clone = store.volumes.find((one) => mirrorName(one) === name);
    if (!clone) continue;
    if (!(await findUnused(cluster, store)).includes(clone)) {
      const users = formatGuests(((await readUsers(cluster, node.name)).get(name) ?? []).map(({ id }) => id));
      throw new UserError("E_DIRECTORY", `${path} on ${node.name} is in use`, {
        likely: `a guest has it, or would get it back in a failback${users && ` (${users})`}`,
        fix: "tailmox failback",
      });
    }
    const step: Step = {
      name: "saved files",
      title: `permanently delete ${path} on ${node.name}`,
      usually: "usually 5 s",
      async do() {
        await deleteClone(node, clone);
        await editMirrors(cluster, (all) =>
          all.map((one) => ({ ...one, saved: one.saved?.filter((other) => other !== filesPathOf(clone)) })),
        );
        return "deleted";
      },
    };
    return {
      title: "Plan",
      steps: [step],
      losses: ["!! What guests have written there may exist nowhere else."],
    };
  }
  throw unknown(path);
}

function unknown(path: string): UserError {
  return new UserError("E_DIRECTORY", `tailmox knows no directory ${path}`, {
    likely: "it is not the path on the node, as a guest's configuration names it",
    fix: "tailmox replicate lists the directories",
  });
}
