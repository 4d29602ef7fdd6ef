/**
 * A host's package repositories. They go through Proxmox's API, as in the web interface, because it knows the format and
 * the signing key of each release (docs/dev/facts/proxmox.md#package-repositories).
 */

import { basename } from "node:path";
import { z } from "zod";
import { UserError } from "../errors.ts";
import { backupPath, type Host, type Reader } from "../host/host.ts";
import { line } from "../host/json.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { PROXMOX_MS, pveshGet } from "./ask.ts";

/** What a host without a subscription needs before it can be updated. */
export interface RepositoryChanges {
  /** The enterprise repositories of Proxmox VE and Ceph, which refuse such a host. */
  readonly refusing: readonly { readonly path: string; readonly index: number }[];
  readonly addsNoSubscription: boolean;
  /** All files with repositories, and their digest, without which an index might mean another entry by now. */
  readonly paths: readonly string[];
  readonly digest: string;
}

const repositoriesOf = ({ name }: Reader) => `/nodes/${name}/apt/repositories`;

const repositoryJson = z.object({
  Types: z.array(z.string()),
  URIs: z.array(z.string()),
  Components: z.array(z.string()).default([]),
  Enabled: z.union([z.boolean(), z.number()]).transform(Boolean),
});
const filesJson = z.object({
  files: z.array(z.object({ path: line, repositories: z.array(repositoryJson) })),
  errors: z.array(z.object({ path: line, error: line })),
  digest: z.string(),
});

/** Returns undefined if there is nothing to change. Throws E_COMMAND_FAILED or E_COMMAND_TIMEOUT. */
export async function planRepositories(host: Reader): Promise<RepositoryChanges | undefined> {
  const [{ status }, { files, errors, digest }] = await Promise.all([
    pveshGet(host, z.object({ status: z.string() }), `/nodes/${host.name}/subscription`),
    pveshGet(host, filesJson, repositoriesOf(host)),
  ]);
  // The owner of an expired or invalid key may be about to renew it.
  if (status.toLowerCase() !== "notfound") return undefined;
  // Proxmox leaves such a file out of its list, although apt may use it. apt ignores files with other names.
  const unreadable = errors.find(({ path }) => /\.(?:list|sources)$/.test(path));
  if (unreadable)
    throw new UserError("E_COMMAND_FAILED", `Proxmox cannot read ${unreadable.path}`, {
      likely: unreadable.error,
      fix: "correct that file, then run the same command again",
    });
  const enabled = files
    .flatMap(({ path, repositories }) => repositories.map((one, index) => ({ ...one, path, index })))
    .filter(({ Enabled }) => Enabled);
  const refusing = enabled.filter(({ URIs }) => URIs.some((uri) => ENTERPRISE.test(uri)));
  // A mirror or the test repository will do as well.
  const hasOther = enabled.some(
    (one) =>
      !refusing.includes(one) &&
      one.Types.includes("deb") &&
      one.Components.some((name) => OF_PVE.test(name)),
  );
  if (refusing.length === 0 && hasOther) return undefined;
  return {
    refusing: refusing.map(({ path, index }) => ({ path, index })),
    addsNoSubscription: !hasOther,
    paths: files.map(({ path }) => path),
    digest,
  };
}

const ENTERPRISE = /^https?:\/\/enterprise\.proxmox\.com\/debian\/(?:pve|ceph)\b/;
const OF_PVE = /^pve-?(?:no-subscription|enterprise|test)$/;

/**
 * Makes the planned changes that are still needed, because the owner may have edited the files while reading the plan.
 * Throws E_COMMAND_FAILED.
 */
export async function changeRepositories(host: Host, planned: RepositoryChanges): Promise<void> {
  const backup = backupPath("apt-sources");
  const change = {
    what: "switch to the repository pve-no-subscription",
    undo: `in the web interface, under Updates, Repositories; the earlier files are in ${backup}`,
  };
  await host.change(change, async (writer) => {
    const request = (method: "create" | "set", ...params: string[]) =>
      runOrThrow(writer, ["pvesh", method, repositoriesOf(host), ...params], commandFailed(host), {
        timeoutMs: PROXMOX_MS,
      });
    // Proxmox rewrites a file from what it has parsed, and some comments are lost on the way.
    for (const path of planned.paths) {
      const text = await writer.text(path);
      if (text !== undefined) await writer.write(`${backup}/${basename(path)}`, text, 0o600);
    }
    for (const _ of planned.refusing) {
      const now = await planRepositories(writer);
      const next = now?.refusing[0];
      if (!now || !next) break;
      const entry = ["--path", next.path, "--index", `${next.index}`];
      await request("create", ...entry, "--enabled", "0", "--digest", now.digest);
    }
    const now = planned.addsNoSubscription ? await planRepositories(writer) : undefined;
    if (now?.addsNoSubscription) await request("set", "--handle", "no-subscription", "--digest", now.digest);
  });
}
