/**
 * Copies the hookscripts and cloud-init snippets of guests to the nodes with their replicas, which Proxmox does not do.
 * A file on the target is replaced only if tailmox copied it there, nobody has changed it since, and no guest of the
 * target or of a third node depends on it. src/settings/parts/snippets.ts keeps the copies current.
 */

import { basename, dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import { bytesOf } from "../../host/bytes.ts";
import { quote } from "../../host/ssh.ts";
import type { Step } from "../../host/step.ts";
import { setting } from "../../pve/files/section-file.ts";
import { parseGuestConfig } from "../../pve/guests/config.ts";
import { configFolders, type GuestSetup, readConfigFiles, readSetup } from "../../pve/guests/guest.ts";
import { MAX_SNIPPET_BYTES, readSnippet, snippetsOf } from "../../pve/guests/snippets.ts";
import { isAvailableOn, isShared } from "../../pve/guests/storage.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { SNIPPETS_STATE } from "../../state/records/snippets.ts";
import type { Cluster } from "../cluster.ts";

/** A guest, and a node on which it should be able to start. */
interface SnippetTarget {
  readonly guest: Pick<GuestSetup, "settings" | "home" | "title">;
  readonly target: string;
}

interface Transfer {
  readonly volid: string;
  readonly path: string;
  readonly from: string;
  readonly to: string;
  readonly guestTitle: string;
  /** This directory must exist on the target, or the file would land below a mount point that has nothing mounted. */
  readonly base: string;
}

type Decision =
  | { readonly kind: "same" }
  | {
      readonly kind: "copy";
      readonly text: string;
      readonly mode: number;
      readonly replaces: readonly string[];
    }
  | { readonly kind: "refuse"; readonly why: string };

interface SnippetPlan {
  readonly steps: readonly Step[];
  /** One sentence for each file that cannot be copied, with its fix. */
  readonly warnings: readonly string[];
  /** The files that the steps will copy, as "NODE VOLUME". */
  readonly copied: ReadonlySet<string>;
}

/** Plans one copy of what the targets lack. Throws what `cluster.node` throws. */
export async function planSnippets(
  cluster: Cluster,
  config: ClusterConfig,
  targets: readonly SnippetTarget[],
): Promise<SnippetPlan> {
  const transfers = transfersOf(config, targets);
  const decided = await Promise.all(
    transfers.map(async (one) => ({ ...one, ...(await decide(cluster, config, one)) })),
  );
  const wanted = decided.filter(({ kind }) => kind === "copy");
  const steps = wanted.map(
    (one): Step => ({
      name: "snippet",
      title: `copy ${one.volid} from ${one.from} to ${one.to}`,
      why: `${one.guestTitle} does not start without it`,
      usually: "usually 1 s",
      check: async () => false,
      do: async () => {
        await transfer(cluster, config, one);
        return `${one.to} has ${one.path}`;
      },
    }),
  );
  return {
    steps,
    warnings: decided.flatMap((one) =>
      one.kind === "refuse" ? [`!! ${one.volid} of ${one.guestTitle} is not copied: ${one.why}`] : [],
    ),
    copied: new Set(wanted.map(({ to, volid }) => `${to} ${volid}`)),
  };
}

/** The replicas of those guests of a node that have a hookscript or a snippet. */
export async function replicaTargets(config: ClusterConfig, home: string): Promise<SnippetTarget[]> {
  if (config.jobs.length === 0) return [];
  const argv = ["grep", "-E", "-r", "^(hookscript|cicustom):", ...configFolders(home)] as const;
  const result = await config.here.run(argv, { timeoutMs: 10_000 });
  const found = new Set(result.stdout.match(/\d+(?=\.conf:)/g));
  // grep only saves reading every configuration, which is what happens if it fails.
  const isComplete = result.exitCode === 0 || result.exitCode === 1;
  const ids = [...config.homes].flatMap(([id, node]) =>
    node === home && (found.has(id) || !isComplete) ? id : [],
  );
  const targets = ids.map(async (id) => {
    const jobs = jobsOf(config, id).filter(({ isBeingRemoved }) => !isBeingRemoved);
    if (jobs.length === 0) return [];
    const guest = await readSetup(config, id);
    return jobs.map(({ target }) => ({ guest, target }));
  });
  return (await Promise.all(targets)).flat();
}

/** Each file is listed once, however many guests use it. A node already sees a file on shared storage. */
export function transfersOf({ storages }: ClusterConfig, targets: readonly SnippetTarget[]): Transfer[] {
  const all = targets.flatMap(({ guest, target: to }) =>
    snippetsOf(guest, storages).flatMap(({ volid, path, storage }): Transfer[] => {
      if (!path || !storage || isShared(storage) || !isAvailableOn(storage, to) || to === guest.home)
        return [];
      const base = setting(storage, "is_mountpoint") ? dirname(path) : (setting(storage, "path") ?? "");
      return [{ volid, path, from: guest.home, to, guestTitle: guest.title, base }];
    }),
  );
  return [...new Map(all.map((one) => [`${one.from} ${one.to} ${one.path}`, one])).values()];
}

async function decide(
  cluster: Cluster,
  config: ClusterConfig,
  { path, from, to, base }: Transfer,
): Promise<Decision> {
  const [source, target] = await Promise.all([cluster.node(from), cluster.node(to)]);
  const [original, existing] = await Promise.all([readSnippet(source, path), readSnippet(target, path)]);
  const refuse = (why: string): Decision => ({ kind: "refuse", why });
  if (original.kind === "missing")
    return refuse(`it does not exist on ${from}. Create it, or remove the setting.`);
  if (original.kind !== "file")
    return refuse(
      `it is not a regular file of at most ${size(MAX_SNIPPET_BYTES)}. Copy it to ${to} yourself.`,
    );
  if (existing.kind === "missing") {
    return (await target.list(dirname(base))).includes(basename(base))
      ? { ...original, kind: "copy", replaces: [] }
      : refuse(`${to} has no directory ${base}. Mount or create it there.`);
  }
  const hasSameText = existing.kind === "file" && existing.text === original.text;
  if (hasSameText && existing.mode === original.mode) return { kind: "same" };
  const { copies = [] } = (await cluster.state(SNIPPETS_STATE).read()) ?? {};
  const record = copies.find((one) => one.node === to && one.path === path);
  // After a move, the guest's new node takes over the copies that its former node has made.
  const isOurs = record && (record.from === from || !(await isUsedOn(config, record.from, path)));
  const digest = existing.kind === "file" ? digestOf(existing.text) : "";
  const isUsed = await isUsedOn(config, to, path);
  if (isOurs && record.digests.includes(digest) && !isUsed)
    return { ...original, kind: "copy", replaces: [digest] };
  if (hasSameText) return { kind: "same" };
  return refuse(
    isUsed
      ? `a guest on ${to} uses a different file of that name. Rename one of the two files, and change its guest's setting.`
      : `${to} has a different file of that name. To replace it, run on ${to}: mv ${quote(path)} /root/`,
  );
}

async function isUsedOn({ here, storages }: ClusterConfig, node: string, path: string): Promise<boolean> {
  return (await readConfigFiles(here, node)).some(({ text }) =>
    snippetsOf(parseGuestConfig(text), storages).some((one) => one.path === path),
  );
}

/** Decides again, because either file may have changed since the plan was shown. */
async function transfer(cluster: Cluster, config: ClusterConfig, one: Transfer): Promise<void> {
  const { path, from, to } = one;
  const decision = await decide(cluster, config, one);
  if (decision.kind === "same") return;
  if (decision.kind === "refuse") {
    throw new UserError("E_COPY_IN_THE_WAY", `${one.volid} was not copied to ${to}`, {
      likely: decision.why,
      fix: `compare ${path} on ${from} and ${to}`,
    });
  }
  const undo = `on ${to}: rm ${quote(path)}`;
  const record = { node: to, path, from, digests: [digestOf(decision.text), ...decision.replaces] };
  await cluster
    .state(SNIPPETS_STATE)
    .update({ what: `record the copy of ${path} on ${to}`, undo }, (current) => ({
      copies: [...(current?.copies ?? []).filter((copy) => copy.node !== to || copy.path !== path), record],
    }));
  const target = await cluster.node(to);
  await target.change({ what: `copy ${path} from ${from}`, undo }, (writer) =>
    writer.write(path, decision.text, decision.mode),
  );
}

function digestOf(text: string): string {
  return Bun.SHA256.hash(bytesOf(text), "hex");
}
