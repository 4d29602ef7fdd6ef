import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { advised } from "../host/advised.ts";
import type { Host, Reader, Writer } from "../host/host.ts";
import { type Failure, pollUntil, runOrThrow, SYNC_MS, waitFor } from "../host/run.ts";
import type { Step } from "../host/step.ts";
import { PROXMOX_MS } from "./ask.ts";
import { SYNC } from "./backups.ts";
import { readMembers } from "./membership.ts";
import { readPublishedAddress } from "./node.ts";
import * as pvecm from "./pvecm.ts";
import { isCertifiedFor } from "./web-certificate.ts";

interface PublishAddressSpec {
  readonly node: string;
  readonly address: string;
  readonly renewCertificate: boolean;
}

/** Restarts pmxcfs, which resolves its own name only at its start (docs/dev/facts/proxmox.md#name-and-address). */
export function publishAddress({ node, address, renewCertificate }: PublishAddressSpec): Step {
  const certificate = renewCertificate ? "; renew the node's certificate and restart the web interface" : "";
  return {
    name: "restart pve-cluster",
    plainTitle:
      "switch Proxmox to the tailnet address, which can renew its certificate and restart its web interface",
    title: `restart pve-cluster so that ${node} advertises ${address}${certificate}`,
    usually: renewCertificate ? "usually 5-10 s" : "usually 2 s",
    // A run that was interrupted after the restart has left a certificate for the old address.
    check: async (host) =>
      (await readPublishedAddress(host, node)) === address &&
      (!renewCertificate || (await isCertifiedFor(host, { node, address }))),
    do: async (host, onProgress) => {
      onProgress("restarting pve-cluster");
      const undo = "systemctl restart pve-cluster";
      await host.change({ what: "restart pve-cluster", undo }, async (writer) => {
        // After five failures in a row, systemd refuses to start the unit until it is reset.
        await writer.run(["systemctl", "reset-failed", "pve-cluster"], { timeoutMs: 20_000 });
        await runOrThrow(writer, ["systemctl", "restart", "pve-cluster"], failure);
      });
      await assertPublished(host, node, address);
      await untilProxmoxAnswers(host);
      if (!renewCertificate) return `advertises ${address}`;
      onProgress("generating a certificate for the new address");
      await host.change(
        { what: "renew the node's certificate", undo: "pvecm updatecerts --force" },
        async (writer) => {
          await pvecm.renewCertificate(writer, failure);
          await runOrThrow(writer, ["systemctl", "restart", "pvedaemon", "pveproxy"], failure);
        },
      );
      return `advertises ${address}, certificate renewed`;
    },
  };
}

async function assertPublished(host: Host, node: string, address: string): Promise<void> {
  const read = async () => (await readMembers(host)) && readPublishedAddress(host, node);
  if (await waitFor(20_000, 300, async () => (await read()) === address)) return;
  const seen = await readPublishedAddress(host, node);
  throw new UserError(
    "E_NAMES_FAILED",
    `Proxmox advertises ${seen ?? "no address"} for ${node}, not ${address}`,
    {
      likely: "another source of hostnames (nsswitch.conf, cloud-init) takes precedence over /etc/hosts",
      fix: `check getent ahosts ${node} and journalctl -u pve-cluster, then run ${advised("up")} again`,
    },
  );
}

const failure: Failure = (command, likely) =>
  new UserError("E_NAMES_FAILED", `${command} failed`, {
    likely,
    fix: `check systemctl status pve-cluster and journalctl -u pve-cluster, then run ${advised("up")} again`,
  });

/**
 * Waits until Proxmox's own tools get an answer from pmxcfs. For some seconds after its restart they all fail
 * with "ipcc_send_rec[1] failed: Connection refused" (docs/dev/facts/proxmox.md#while-pmxcfs-is-down). Throws E_PVE_DOWN.
 */
export async function untilProxmoxAnswers(reader: Reader): Promise<void> {
  const argv = ["pvesh", "get", "/version", "--output-format", "json"] as const;
  const read = () => reader.run(argv, { timeoutMs: PROXMOX_MS });
  const { exitCode, stderr } = await pollUntil(30_000, 500, read, (result) => result.exitCode === 0);
  if (exitCode === 0) return;
  throw new UserError("E_PVE_DOWN", `pve-cluster on ${reader.name} does not respond to the Proxmox tools`, {
    likely: lastLines(stderr.trim()) || "pmxcfs is not running",
    fix: `on ${reader.name}, check systemctl status pve-cluster and journalctl -u pve-cluster`,
  });
}

/**
 * Flushes what `pvecm create` or `pvecm add` wrote, which they do not do themselves. In the lab, a host that lost power
 * ten seconds after its join came back with an empty /etc/corosync/authkey, and corosync did not start.
 */
export async function syncDisk(writer: Writer): Promise<void> {
  await writer.run(SYNC, { timeoutMs: SYNC_MS });
}

/** `syncDisk` as a change of its own. */
export function syncNode(node: Host): Promise<void> {
  return node.change({ what: "sync", undo: "nothing" }, syncDisk);
}
