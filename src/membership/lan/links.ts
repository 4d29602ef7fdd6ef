import { reasonOf, UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { publishConf, reloadAll, untilConfUnlocked } from "../../links/tune/publish.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../links/tune/tune-guard.ts";
import { type Cmap, parseCmap } from "../../pve/corosync/cmap.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { type Addresses, nextLinkEdit } from "./link-edits.ts";

/** All members, reached by a way that does not depend on the link that changes. */
interface Ring {
  readonly here: Host;
  readonly all: readonly Host[];
  readonly doing: (words: string) => void;
  /** For a link to come up. */
  readonly patienceMs: number;
}

/**
 * Brings corosync to these addresses while it runs, from wherever an earlier move has stopped. No edit is made unless
 * all members run the one before: two edits apart they would have no link in common. One that does not come up
 * everywhere is taken back. Throws E_LAN_MOVE.
 */
export async function moveLinks(ring: Ring, wanted: Addresses): Promise<void> {
  const { here, doing } = ring;
  await untilConfUnlocked(here, doing);
  let text = (await here.text(MASTER_CONF)) ?? "";
  if ((await faultsOf(ring, text)).length > 0) {
    // A power cut, or a pmxcfs that ended, has left the file ahead of corosync.
    await reloadAll(here);
    const [fault] = await untilWhole(ring, text, "waiting for all links");
    if (fault !== undefined)
      throw stopped(`not all links are up: ${fault}`, "corosync.conf is not edited until they are");
  }
  for (let edit = nextLinkEdit(text, wanted); edit; edit = nextLinkEdit(text, wanted)) {
    doing(edit.words);
    const fault = await publish(ring, text, edit.text, edit.words).then(
      async () => (await untilWhole(ring, edit.text, edit.words))[0],
      reasonOf,
    );
    if (fault !== undefined) {
      const [left] = await takeBack(ring, edit.text, text);
      throw stopped(
        `${edit.words} failed: ${fault}`,
        left ? `the edit was rolled back, but ${left}` : "the edit was rolled back",
      );
    }
    text = edit.text;
  }
}

/** On all disks, too: pmxcfs does not sync that file, and a power cut would take it from some. */
async function publish({ here, all }: Ring, from: string, to: string, what: string): Promise<void> {
  await publishConf(here, from, to, { what, undo: "tailmox up --to-lan" });
  await Promise.allSettled(all.map((host) => host.change({ what: "sync", undo: "nothing" }, syncDisk)));
}

/** Gives what is still wrong. */
async function takeBack(ring: Ring, failed: string, before: string): Promise<string[]> {
  const { here, all, doing } = ring;
  doing("rolling back");
  const isQuorate = async () =>
    (await here.run(["corosync-quorumtool", "-s"], { timeoutMs: 10_000 })).exitCode === 0 || undefined;
  if (!(await isQuorate())) {
    // /etc/pve is closed: each member's own file brings the quorum back.
    const change = {
      what: `restore the previous links in ${LOCAL_CONF}`,
      undo: `cp ${MASTER_CONF} ${LOCAL_CONF}`,
    };
    await Promise.allSettled(
      all.map((host) => host.change(change, (writer) => writer.write(LOCAL_CONF, before, 0o644))),
    );
    await Promise.allSettled(all.map(reloadAll));
    await poll(ring.patienceMs, 1_000, isQuorate);
  }
  try {
    if ((await here.text(MASTER_CONF)) === failed)
      await publish(ring, failed, before, "restore the previous links");
  } catch (error) {
    return [reasonOf(error)];
  }
  return untilWhole(ring, before, "rolling back");
}

/** Gives what is still wrong when the time is over. */
async function untilWhole(ring: Ring, text: string, words: string): Promise<string[]> {
  let faults: string[] = [];
  await poll(ring.patienceMs, 500, async () => {
    faults = await faultsOf(ring, text);
    if (faults.length === 0) return true;
    ring.doing(`${words}: ${faults[0]}`);
    return undefined;
  });
  return faults;
}

async function faultsOf({ all }: Ring, text: string): Promise<string[]> {
  const states = await Promise.all(all.map(readLinks));
  // A member that is gone explains what the others miss.
  const silent = states.filter(({ cmap }) => cmap.size === 0);
  return (silent.length > 0 ? silent : states).flatMap(({ name, cmap }) => linkFaults(name, cmap, text));
}

async function readLinks(host: Reader): Promise<{ name: string; cmap: Cmap }> {
  const answers = await Promise.all([
    host.run(["corosync-cmapctl", "nodelist."], { timeoutMs: 15_000 }),
    host.run(["corosync-cmapctl", "-m", "stats"], { timeoutMs: 15_000 }),
  ]);
  return { name: host.name, cmap: parseCmap(answers.map(({ stdout }) => stdout).join("\n")) };
}

/** Why this member does not run exactly the links of that file, each up to all others and with packets of full size. */
export function linkFaults(name: string, cmap: Cmap, text: string): string[] {
  if (cmap.size === 0) return [`corosync on ${name} does not respond`];
  const nodes = parseCorosyncConf(text)?.nodes ?? [];
  const listed = nodes.flatMap(({ links }) => [...links].map(([link, address]) => `${link} ${address}`));
  const running = [...cmap].flatMap(([key, address]) => {
    const link = /^nodelist\.node\.\d+\.ring(\d)_addr$/.exec(key)?.[1];
    return link === undefined ? [] : [`${link} ${address}`];
  });
  if (listed.sort().join() !== running.sort().join())
    return [`corosync on ${name} is not using the links in corosync.conf`];
  return nodes
    .filter((node) => node.name !== name)
    .flatMap((node) =>
      [...node.links].flatMap(([link, address]) => {
        const figure = (key: string) => Number(cmap.get(`stats.knet.node${node.id}.link${link}.${key}`) ?? 0);
        const way = `link ${link} from ${name} to ${node.name} (${address}, UDP ${5405 + link})`;
        if (figure("connected") !== 1) return [`${way} is down`];
        return figure("mtu") > FIRST_MTU ? [] : [`${way} does not carry full-size packets yet`];
      }),
    );
}

/** Until knet has found out what the way carries (docs/facts/corosync.md#mtu). */
const FIRST_MTU = 469;

function stopped(what: string, likely: string): UserError {
  return new UserError("E_LAN_MOVE", what, {
    likely: `a node is offline, or the tailnet policy or a firewall blocks that port; ${likely}`,
    fix: "fix the cause (tailmox tailnet policy check --remote tests the policy), then run the same command again. To go back to the LAN, run tailmox up --to-lan",
  });
}
