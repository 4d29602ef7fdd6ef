/** Replaces the keys that every node of a cluster has. Each step makes new ones whenever it runs, so it can be repeated. */

import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { listed } from "../../format.ts";
import { type Host, readBytes } from "../../host/host.ts";
import { commandFailed, concurrently, runOrThrow, waitFor } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import { AUTHKEY } from "../../pve/corosync/files.ts";
import { reloadAll } from "../../pve/corosync/runtime.ts";
import { removePveFiles } from "../../pve/files/write.ts";
import { onlineNames } from "../../pve/membership.ts";
import { renewCertificate } from "../../pve/pvecm.ts";
import { keysOf } from "../shared-steps.ts";
import { type RemainingNode, syncNodes } from "./forget-node.ts";

/** As many as corosync-keygen writes. */
const KEY_BYTES = 256;

/** `remaining` must be all nodes that stay, because one that misses the new key is cut off. */
export function newCorosyncKey(cluster: Cluster, remaining: readonly RemainingNode[]): Step {
  return {
    name: "corosync key",
    title: `replace corosync's key on ${listed(remaining.map(({ node }) => node.name))}`,
    why: "whoever has the old one can join the cluster",
    usually: "usually 3 s",
    async do() {
      await storeKey(remaining.map(({ host }) => host));
      const isMissing = async ({ node }: RemainingNode) =>
        node.name !== cluster.here.name && !(await onlineNames(cluster.here)).includes(node.name);
      // The nodes that are in contact load it at the same moment (docs/dev/facts/corosync.md#reload-and-drift).
      await reloadAll(cluster.here);
      for (const one of remaining) if (await isMissing(one)) await reloadAll(one.host);
      if (
        await waitFor(
          60_000,
          1_000,
          async () => !(await Promise.all(remaining.map(isMissing))).includes(true),
        )
      )
        return "replaced";
      throw new UserError(
        "E_VERIFY_FAILED",
        "the remaining nodes have the new key, but are not all in contact",
        {
          likely: "corosync is stopped on one of them, or a link is down",
          fix: "run tailmox doctor, and then the same command again",
        },
      );
    },
  };
}

export async function haveOneKey(hosts: readonly Host[]): Promise<boolean> {
  const [first, ...others] = await Promise.all(hosts.map((host) => readBytes(host, AUTHKEY)));
  return others.every((key) => Bun.deepEquals(key, first));
}

/** Unless all hosts have stored the new key, they get their old ones back, so that a reboot cuts none of them off. */
async function storeKey(hosts: readonly Host[]): Promise<void> {
  const key = crypto.getRandomValues(new Uint8Array(KEY_BYTES));
  const before = await Promise.all(
    hosts.map(async (host) => ({ host, old: await readBytes(host, AUTHKEY) })),
  );
  const write = (host: Host, bytes: Uint8Array) =>
    host.change({ what: `write ${AUTHKEY}`, undo: "nothing" }, (writer) =>
      writer.write(AUTHKEY, bytes, 0o400),
    );
  try {
    await concurrently(hosts, async (host) => {
      await write(host, key);
      if (!Bun.deepEquals(await readBytes(host, AUTHKEY), key)) throw notReplaced(AUTHKEY, host.name);
    });
  } catch (error) {
    await Promise.allSettled(before.map(({ host, old }) => write(host, old)));
    throw error;
  }
}

/** SSH does not depend on these keys, and pveproxy creates the missing ones whenever it starts. */
export function newWebKeys(remaining: readonly RemainingNode[]): Step {
  return {
    name: "login keys",
    title: "replace the keys that sign logins to the web interface, and the cluster's certificate authority",
    why: "whoever has the old ones can log in as root",
    usually: "usually 10 s for each node",
    async do(here) {
      const paths = [...new Set(remaining.flatMap(({ node }) => keysOf(node.name)))].map(
        (path) => `/etc/pve/${path}`,
      );
      const read = () => Promise.all(paths.map((path) => here.text(path)));
      const before = await read();
      await here.change(
        {
          what: "delete the cluster's login keys and certificates",
          undo: "pvecm updatecerts --force on each node",
        },
        async (writer) => {
          // Proxmox would accept a key that is only partly written (docs/dev/facts/proxmox.md#leaving-a-cluster).
          await writer.run(["pidwait", "--full", "/pvecm updatecerts"], { timeoutMs: PROXMOX_MS });
          await removePveFiles(writer, paths);
        },
      );
      // One node after the other, because the first creates the keys that all of them share.
      for (const { host } of remaining)
        await host.change({ what: "create keys and certificates", undo: "nothing" }, (writer) =>
          renewCertificate(writer, commandFailed(host)),
        );
      await syncNodes(remaining);
      // A reload spares the shell in the web interface from which this command may be running.
      for (const { host } of remaining)
        await host.change({ what: "reload pvedaemon and pveproxy", undo: "nothing" }, (writer) =>
          runOrThrow(
            writer,
            ["systemctl", "reload-or-restart", "pvedaemon", "pveproxy"],
            commandFailed(host),
            { timeoutMs: PROXMOX_MS },
          ),
        );
      const after = await read();
      const wrong = paths.find((path, index) =>
        after[index] ? after[index] === before[index] : /authkey\.key$|\.pem$/.test(path),
      );
      if (wrong) throw notReplaced(wrong, here.name);
      return "replaced";
    },
  };
}

function notReplaced(path: string, node: string): UserError {
  return new UserError("E_VERIFY_FAILED", `${path} has not been replaced on ${node}`, {
    likely: "the disk is full, or another program has written the file at the same time",
    fix: `on ${node}, check df -h, and then run the same command again`,
  });
}
