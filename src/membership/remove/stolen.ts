/** What `remove --stolen` needs besides new keys: all remaining nodes, an end to the thief's connection, and the owner. */

import { basename } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { listed } from "../../format.ts";
import { BACKUPS, type Reader } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { fingerprint } from "../../host/ssh.ts";
import { applySteps, ensureStep, type Step } from "../../host/step.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import { unix } from "../../host/unix-text.ts";
import { withHaDisarmed } from "../../pve/ha/disarm.ts";
import { majorityOf, sumVotes } from "../../pve/quorum.ts";
import type { ClusterNode, ClusterStatus } from "../../pve/types.ts";
import { SECRETS_STATE } from "../../state/records/settings.ts";
import { type GoingRoot, keyIn, keysOfNode, sharesKey } from "../root-keys.ts";
import type { RemainingNode } from "./forget-node.ts";
import { haveOneKey, newCorosyncKey } from "./new-keys.ts";

/** The nodes that this one has removed. Their keys can still be replaced, but a mistyped name must not pass for one. */
export async function listRemoved(here: Reader): Promise<string[]> {
  const names = (await here.list(BACKUPS)).map(
    (name) => unix(/^remove-(.+)-\d{4}-\d\d-\d\dT/).exec(name)?.[1],
  );
  return [...new Set(names.filter((name) => name !== undefined))];
}

/**
 * Logs in to all nodes that stay, or throws E_MEMBER_UNREACHED. A run that was killed may have left them with different
 * keys, and a reboot may have parted them since. That is repaired first, with a plan of its own, and needs no quorum.
 */
export async function gatherRemaining(
  cluster: Cluster,
  { node, status }: { readonly node: string; readonly status: ClusterStatus },
  consent: Consent,
  ui: Ui,
): Promise<void> {
  const staying = status.members.filter(({ name }) => name !== node);
  const logins = await cluster.tryNodes(staying.map(({ name, link0 }) => ({ name, address: link0 })));
  const remaining = staying.flatMap((one) => {
    const login = logins.get(one.name);
    return login?.kind === "host" ? { node: one, host: login.host } : [];
  });
  const missing = staying.filter((one) => !remaining.some((other) => other.node === one));
  if (missing.length > 0)
    throw new UserError(
      "E_MEMBER_UNREACHED",
      `${listed(missing.map(({ name }) => name))} cannot be given the new keys`,
      {
        likely: "a remaining node that is offline, or refuses the login, would be cut off from the others",
        fix: `delete the device of ${node} from the tailnet now. Then bring all other nodes online, or remove those that will never return, and run the same command again`,
      },
    );
  const hosts = remaining.map(({ host }) => host);
  if (hosts.length === 1 || (staying.every(({ online }) => online) && (await haveOneKey(hosts)))) return;
  const plan = {
    command: `remove ${node} --stolen`,
    title: "Plan to give the remaining nodes one key, because they differ or are not in contact",
    steps: [newCorosyncKey(cluster, remaining)],
    losses: [],
  };
  if (await agreed(plan, consent, ui)) await applySteps(cluster.here, plan.steps, ui.progress);
}

/**
 * Ends the membership of a stolen node that is online, which then keeps the old key. Throws E_NODE_ALIVE if the remaining
 * nodes would be left without quorum, unless one node of two remains, which `remove` and `failover` give its own.
 */
export function cutOff(
  cluster: Cluster,
  {
    status,
    stolen,
    reached,
  }: { status: ClusterStatus; stolen: ClusterNode; reached: readonly RemainingNode[] },
  deleteDevice: Step | undefined,
): Step {
  // A node that is still in the tailnet may keep the QDevice's vote.
  const hasQdeviceVote = deleteDevice !== undefined && status.qdevice;
  const votes = sumVotes(reached.map(({ node }) => node)) + Number(hasQdeviceVote);
  const keepsQuorum = votes >= majorityOf(sumVotes(status.members) + Number(status.qdevice));
  if (!keepsQuorum && (status.members.length > 2 || status.qdevice))
    throw new UserError(
      "E_NODE_ALIVE",
      `${stolen.name} is online, and the other nodes may have no quorum without it`,
      {
        likely: "it could keep the quorum for itself once it is cut off",
        fix: `delete its device (${stolen.link0}) in the tailnet's admin console, or add --credentials FILE. Then run the same command again`,
      },
    );
  const newKey = newCorosyncKey(cluster, reached);
  return {
    name: "cut off",
    title: `cut ${stolen.name} off: ${[deleteDevice?.title ?? [], newKey.title].flat().join(", and ")}`,
    usually: "usually 30 s, or 60 s with HA",
    async do(here, onProgress) {
      const isDone = async () => {
        const { members, quorate } = await cluster.status();
        return (
          !members.some(({ name, online }) => name === stolen.name && online) && (quorate || !keepsQuorum)
        );
      };
      const work = async () => {
        if (deleteDevice) await ensureStep(deleteDevice, here, onProgress);
        await newKey.do(here, onProgress);
        return waitFor(180_000, 1_000, isDone);
      };
      if (await withHaDisarmed(here, onProgress, work, { staysDisarmed: !keepsQuorum }))
        return "it is offline";
      throw new UserError(
        "E_VERIFY_FAILED",
        `${stolen.name} is still online, or the other nodes lack quorum`,
        {
          likely: "corosync has not loaded the new key, or the QDevice is down",
          fix: `delete its device (${stolen.link0}) in the tailnet's admin console, and run the same command again`,
        },
      );
    },
  };
}

/** Something that the thief has, and that only the owner can replace. */
export interface OwnerStep {
  readonly code: string;
  readonly text: string;
}

interface Leftovers {
  readonly going: GoingRoot;
  /** The text of the cluster's authorized_keys. */
  readonly keys: string;
  readonly address: string | undefined;
  readonly deletesDevice: boolean;
  readonly qdevice: string | undefined;
}

export async function listOwnerSteps(here: Reader, leftovers: Leftovers): Promise<OwnerStep[]> {
  const { going, keys, address, deletesDevice, qdevice } = leftovers;
  const { node } = going;
  const known = [...going.keys, ...keysOfNode(keys, going)];
  const others = keys
    .split("\n")
    .flatMap((line) => keyIn(line) ?? [])
    .filter((key) => !known.includes(key));
  const certificates = await Promise.all(
    going.names.map(async (name) =>
      (await here.list(`/etc/pve/nodes/${name}`)).includes("pveproxy-ssl.key") ? name : [],
    ),
  ).then((names) => names.flat());
  const steps: Record<string, string | false> = {
    device:
      !deletesDevice &&
      `At once, delete the device of ${node}${address ? ` (${address})` : ""} in the tailnet's admin console, unless it is gone. Until then the thief reaches your tailnet.`,
    "tailnet-credentials": `Revoke the tailnet's auth keys and API credentials that were stored on ${node}.`,
    "root-password": `Change root's password wherever it was the same as on ${node}: passwd`,
    "shared-ssh-key":
      sharesKey(keys, going) && `Give the remaining node that has the root SSH key of ${node} a new one.`,
    "ssh-keys":
      others.length > 0 &&
      `Delete these keys from /etc/pve/priv/authorized_keys if you do not know them, or ${node} had their private keys: ${others.map(fingerprint).join(", ")}`,
    qdevice:
      qdevice !== undefined &&
      `Give the QDevice at ${qdevice} a new certificate authority, and delete the SSH key of ${node} there: tailmox help stolen-node`,
    ...(await storedSecrets(here)),
    certificates:
      certificates.length > 0 && `Replace the web certificate (pveproxy-ssl.key) of ${listed(certificates)}.`,
    guests: `Replace the secrets in the guests that ${node} ran, or had replicas or backups of, including SSH host keys and Tailscale logins.`,
  };
  return Object.entries(steps).flatMap(([code, text]) => (text ? { code, text } : []));
}

const SECRETS: Readonly<Record<string, string>> = {
  "shadow.cfg": "the passwords of the users in the realm pve",
  "token.cfg": "the API tokens",
  "tfa.cfg": "the TOTP secrets and recovery keys",
  storage: "the storages' passwords, and the key for future backups",
  [basename(SECRETS_STATE.path)]: "the monitor's webhook and heartbeat URLs",
};
/** These have been replaced, or hold no secret. */
const NO_SECRET = unix(
  /^(?:authkey\.key|authorized_keys|known_hosts|lock|jobs|pve-root-ca\.\w+|tailmox-.*)$/,
);

/** Whatever else is in /etc/pve/priv counts as a secret. */
async function storedSecrets(here: Reader): Promise<Record<string, string>> {
  const steps: Record<string, string> = {};
  for (const name of await here.list("/etc/pve/priv")) {
    const path = `/etc/pve/priv/${name}`;
    if (NO_SECRET.test(name) && !SECRETS[name]) continue;
    // Proxmox creates some of its directories and files while they are empty.
    const content = await (name.includes(".") ? here.text(path) : here.list(path)).catch(() => "unknown");
    if (content?.length) steps[`priv/${name}`] = `Replace ${SECRETS[name] ?? "the credentials"} (${path}).`;
  }
  return steps;
}
