/**
 * A host's package repositories. They go through Proxmox's API, as in the web interface, because it knows the format and
 * the signing key of each release (docs/dev/facts/proxmox.md#package-repositories).
 */

import { z } from "zod";
import type { Host, Reader } from "../host/host.ts";
import { line } from "../host/json.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { PROXMOX_MS, pveshGet } from "./ask.ts";

/** What a host without a subscription needs before it can be updated. */
export interface RepositoryChanges {
  /** The enterprise repositories of Proxmox VE and Ceph, which refuse such a host. */
  readonly refusing: readonly { readonly path: string; readonly index: number }[];
  readonly addsNoSubscription: boolean;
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
});

/** Returns undefined if there is nothing to change. Throws E_COMMAND_FAILED or E_COMMAND_TIMEOUT. */
export async function planRepositories(host: Reader): Promise<RepositoryChanges | undefined> {
  const [{ status }, { files }] = await Promise.all([
    pveshGet(host, z.object({ status: z.string() }), `/nodes/${host.name}/subscription`),
    pveshGet(host, filesJson, repositoriesOf(host)),
  ]);
  // The owner of an expired or invalid key may be about to renew it.
  if (status.toLowerCase() !== "notfound") return undefined;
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
  return { refusing: refusing.map(({ path, index }) => ({ path, index })), addsNoSubscription: !hasOther };
}

const ENTERPRISE = /^https?:\/\/enterprise\.proxmox\.com\/debian\/(?:pve|ceph)\b/;
const OF_PVE = /^pve-?(?:no-subscription|enterprise|test)$/;

/** Throws E_COMMAND_FAILED. */
export async function changeRepositories(host: Host, changes: RepositoryChanges): Promise<void> {
  const change = {
    what: "switch to the repository pve-no-subscription",
    undo: "in the web interface, under Updates, Repositories",
  };
  await host.change(change, async (writer) => {
    const request = (method: "create" | "set", ...params: string[]) =>
      runOrThrow(writer, ["pvesh", method, repositoriesOf(host), ...params], commandFailed(host), {
        timeoutMs: PROXMOX_MS,
      });
    for (const { path, index } of changes.refusing)
      await request("create", "--path", path, "--index", `${index}`, "--enabled", "0");
    if (changes.addsNoSubscription) await request("set", "--handle", "no-subscription");
  });
}
