import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { type Argv, type Host, type Reader, readBytes, type Writer } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { SEND_STREAM } from "../../host/stream-programs.ts";
import { publishConf, untilConfUnlocked } from "../../links/tune/publish.ts";
import { MASTER_CONF } from "../../links/tune/tune-guard.ts";
import { qdeviceAddress, withQdevice } from "../../pve/corosync/conf.ts";
import { withHaDisarmed } from "../../pve/ha/ha.ts";
import { parsePvecmStatus } from "../../pve/membership.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { counted } from "../import/format.ts";
import { makeBackups } from "../rollback/backups.ts";

/** corosync-qnetd's port. */
export const VOTE_PORT = 5403;

/** The host that has the third vote, over root's shell there, and how the members reach it. */
export interface Witness {
  readonly host: Host;
  readonly address: string;
}

export function copyState(copies: string): Step {
  return {
    name: "backup",
    title: `back up /etc/pve and /etc/corosync to ${copies}`,
    usually: "usually 2 s",
    check: async () => false,
    do: async (host) => {
      const change = { what: `back up /etc/pve and /etc/corosync to ${copies}`, undo: `rm -r ${copies}` };
      await host.change(change, (writer) => makeBackups(writer, copies));
      return "saved";
    },
  };
}

/** Debian's packages, where they are missing; the members' connections are tried once more after that. */
export function installPackages(
  witness: Witness,
  members: readonly Host[],
  missing: ReadonlyMap<Host, string>,
): Step {
  const words = [...missing].map(([host, name]) => `${name} on ${host.name}`);
  return {
    name: "packages",
    title: `install with apt: ${words.join(", ")}`,
    usually: "usually 10-40 s",
    check: async () => false,
    do: async (_, doing) => {
      doing(`apt-get on ${[...missing.keys()].map(({ name }) => name).join(", ")}`);
      await Promise.all([...missing].map(([host, name]) => install(host, name)));
      await startQnetd(witness.host);
      await assertPortOpen(witness, members);
      return "installed";
    },
  };
}

async function install(host: Host, name: string): Promise<void> {
  await host.change({ what: `install ${name}`, undo: `apt-get purge ${name}` }, async (writer) => {
    // The environment of this process does not reach the other host.
    const quietly = ["env", "DEBIAN_FRONTEND=noninteractive", "LC_ALL=C"] as const;
    const apt = (...words: readonly string[]) =>
      writer.run([...quietly, "apt-get", "-o", "DPkg::Lock::Timeout=120", ...words], { timeoutMs: 420_000 });
    // Proxmox's enterprise repository fails without a subscription: what counts is whether the package comes.
    await apt("update");
    const argv = ["install", "-y", "--no-install-recommends", name] as const;
    let done = await apt(...argv);
    if (/dpkg --configure -a/.test(`${done.stdout}${done.stderr}`)) {
      // An earlier run was cut off in the middle of it.
      await writer.run([...quietly, "dpkg", "--configure", "-a"], { timeoutMs: 420_000 });
      done = await apt(...argv);
    }
    const { exitCode, stdout, stderr } = done;
    if (exitCode === 0) return;
    const reasons = `${stdout}${stderr}`.split("\n").filter((line) => /^(?:E|W|Err)[: ]/.test(line));
    throw failed(`${name} could not be installed on ${host.name}`, reasons.slice(-3).join("\n") || stderr, {
      fix: `on ${host.name}, run apt-get install ${name}, then run the same command again`,
    });
  });
}

async function startQnetd(host: Host): Promise<void> {
  const unit = "corosync-qnetd";
  await host.change({ what: `start ${unit}`, undo: `systemctl disable --now ${unit}` }, (writer) =>
    must(writer, ["systemctl", "enable", "--now", unit]),
  );
}

/** Throws E_VOTE_PORT where a member gets no connection, with what it got instead. */
export async function assertPortOpen({ host, address }: Witness, members: readonly Host[]): Promise<void> {
  const tried = members.map(async (member) => {
    const argv = [...SEND_STREAM, address, String(VOTE_PORT), String(CONNECT_S), "0", "0", "500"] as const;
    const { exitCode, stderr } = await member.run(argv, { timeoutMs: 20_000 });
    return exitCode === 0 ? [] : [{ name: member.name, why: lastLines(stderr) || "no response" }];
  });
  const closed = (await Promise.all(tried)).flat();
  const [first] = closed;
  if (!first) return;
  const names = closed.map(({ name }) => name).join(", ");
  throw new UserError(
    "E_VOTE_PORT",
    `TCP ${VOTE_PORT} of ${host.name} (${address}) cannot be reached from ${names}: ${first.why}`,
    {
      likely: `the tailnet policy or a firewall on ${host.name} blocks the port`,
      fix: `add the rule that tailmox tailnet policy print --qdevice ${address} shows, or open the port in that firewall, then run the same command again`,
    },
  );
}

/** The first attempt pays for the path through the tailnet. */
export const CONNECT_S = 6;

/**
 * One certificate for the cluster, signed on the vote host, in a new store on each member: what a broken attempt has
 * left there goes. The same commands as `pvecm qdevice setup` runs (docs/facts/proxmox.md#third-vote).
 */
export function makeCertificates(witness: Witness, members: readonly Host[], cluster: string): Step {
  return {
    name: "certificates",
    title: `create the certificates with which ${witness.host.name} and the nodes authenticate each other`,
    usually: "usually 5 s",
    check: async () => false,
    do: async (here) => {
      const authority = await readBytes(witness.host, `${QNETD}/qnetd-cacert.crt`);
      const stores = members.map((member) => newStore(member, authority));
      await Promise.all(stores);
      const key = await signed(here, witness.host, cluster);
      const others = members.filter(({ name }) => name !== here.name);
      await Promise.all(others.map((member) => importKey(member, key)));
      return `installed on ${counted(members.length, "node")}`;
    },
  };
}

const QNETD = "/etc/corosync/qnetd/nssdb";
const QDEVICE = "/etc/corosync/qdevice";
const STORE = `${QDEVICE}/net/nssdb`;
const CERTUTIL = "corosync-qdevice-net-certutil";
const KEY = `${STORE}/qdevice-net-node.p12`;

async function newStore(member: Host, authority: Uint8Array): Promise<void> {
  await member.change(
    { what: "create a new certificate store", undo: `rm -r ${QDEVICE}` },
    async (writer) => {
      await must(writer, ["rm", "-r", "-f", "--", QDEVICE]);
      await writer.write(`${QDEVICE}/net/qnetd-cacert.crt`, authority, 0o600);
      await must(writer, [CERTUTIL, "-i", "-c", `${QDEVICE}/net/qnetd-cacert.crt`]);
    },
  );
}

/** Gives the cluster's key with its certificate, which this host has in its store then. */
async function signed(here: Host, witness: Host, cluster: string): Promise<Uint8Array> {
  const change = { what: "create the cluster's certificate", undo: `rm -r ${QDEVICE}` };
  return here.change(change, async (writer) => {
    await must(writer, [CERTUTIL, "-r", "-n", cluster]);
    const request = await readBytes(here, `${STORE}/qdevice-net-node.crq`);
    const certificate = await witness.change(
      { what: `sign the certificate of "${cluster}"`, undo: "nothing" },
      async (there) => {
        const file = `${QNETD}/tailmox-${cluster}.crq`;
        await there.write(file, request, 0o600);
        await must(there, ["corosync-qnetd-certutil", "-s", "-c", file, "-n", cluster]);
        await there.remove(file);
        return readBytes(witness, `${QNETD}/cluster-${cluster}.crt`);
      },
    );
    await writer.write(`${STORE}/cluster-${cluster}.crt`, certificate, 0o600);
    await must(writer, [CERTUTIL, "-M", "-c", `${STORE}/cluster-${cluster}.crt`]);
    return readBytes(here, KEY);
  });
}

async function importKey(member: Host, key: Uint8Array): Promise<void> {
  await member.change(
    { what: "import the cluster's certificate", undo: `rm -r ${QDEVICE}` },
    async (writer) => {
      await writer.write(KEY, key, 0o600);
      await must(writer, [CERTUTIL, "-m", "-c", KEY]);
    },
  );
}

/** The device in corosync.conf, its daemon on all members, and proof that each of them gets the vote. */
export function giveVote({ host: witness, address }: Witness, members: readonly Host[]): Step {
  return {
    name: "QDevice",
    title: `add ${witness.name} (${address}) to corosync.conf and start corosync-qdevice on all nodes`,
    usually: "usually 10 s, or 40 s with HA",
    check: async () => false,
    do: async (here, doing) => {
      await untilConfUnlocked(here, doing);
      await withHaDisarmed(here, doing, async () => {
        doing("updating corosync.conf");
        await setVoteHost(here, members, address);
        doing("starting corosync-qdevice");
        await Promise.all(members.map(startDevice));
        doing(`waiting for the vote of ${witness.name}`);
        const silent = await untilVoting(members, 60_000);
        if (silent.length === 0) return;
        doing("no vote received; rolling back");
        await takeVote(here, members);
        throw failed(
          `the vote of ${witness.name} did not reach ${silent.join(", ")}; the change was rolled back`,
          await lastWords(members.find(({ name }) => silent.includes(name))),
          { fix: `on ${witness.name}, check journalctl -u corosync-qnetd, then run the same command again` },
        );
      });
      return `its vote reaches ${counted(members.length, "node")}`;
    },
  };
}

async function startDevice(member: Host): Promise<void> {
  const change = { what: `start ${DEVICE}`, undo: `systemctl disable --now ${DEVICE}` };
  await member.change(change, async (writer) => {
    await must(writer, ["systemctl", "enable", DEVICE]);
    // One of an earlier attempt may run, with other certificates; or have failed too often.
    await writer.run(["systemctl", "reset-failed", DEVICE], { timeoutMs: 20_000 });
    await must(writer, ["systemctl", "restart", DEVICE]);
    await syncDisk(writer);
  });
}

const DEVICE = "corosync-qdevice";

async function lastWords(member: Host | undefined): Promise<string> {
  const argv = ["journalctl", "--no-pager", "-t", DEVICE, "-n", "3", "-o", "cat"] as const;
  return (await member?.run(argv, { timeoutMs: 10_000 }).catch(() => undefined))?.stdout ?? "";
}

/** The names of the members that do not get the vote within that time. */
export async function untilVoting(members: readonly Reader[], ms: number): Promise<string[]> {
  let silent: string[] = [];
  await poll(ms, 1_000, async () => {
    const got = await Promise.all(members.map(getsVote));
    silent = members.filter((_, place) => !got[place]).map(({ name }) => name);
    return silent.length === 0 ? true : undefined;
  });
  return silent;
}

async function getsVote(member: Reader): Promise<boolean> {
  const { stdout } = await member.run(["corosync-quorumtool", "-siH"], { timeoutMs: 10_000 });
  return parsePvecmStatus(stdout)?.device?.startsWith("A,V") ?? false;
}

/** Takes the third vote away from the cluster, and all that belongs to it from the members. */
export function removeQdevice(members: readonly Host[]): Step {
  return {
    name: "QDevice",
    title: "remove the QDevice from corosync.conf, and its service and certificates from the nodes",
    usually: "usually 5 s, or 40 s with HA",
    check: async () => false,
    do: async (here, doing) => {
      await untilConfUnlocked(here, doing);
      await withHaDisarmed(here, doing, () => takeVote(here, members));
      return `removed from ${counted(members.length, "node")}`;
    },
  };
}

async function takeVote(here: Host, members: readonly Host[]): Promise<void> {
  await setVoteHost(here, members, undefined);
  await Promise.all(
    members.map((member) =>
      member.change({ what: `stop ${DEVICE}`, undo: "tailmox qdevice add HOST" }, async (writer) => {
        // Where the package is missing there is no such service.
        await writer.run(["systemctl", "disable", "--now", DEVICE], { timeoutMs: 60_000 });
        await writer.run(["systemctl", "reset-failed", DEVICE], { timeoutMs: 20_000 });
        await must(writer, ["rm", "-r", "-f", "--", QDEVICE]);
        await syncDisk(writer);
      }),
    ),
  );
}

/** Waits until every member's corosync has taken it over. */
async function setVoteHost(here: Host, members: readonly Host[], address: string | undefined): Promise<void> {
  const old = (await here.text(MASTER_CONF)) ?? "";
  if (qdeviceAddress(old) !== address) {
    const words = address
      ? { what: `add the QDevice ${address}`, undo: "tailmox qdevice remove" }
      : { what: "remove the QDevice", undo: "tailmox qdevice add HOST" };
    await publishConf(here, old, withQdevice(old, address), words);
  }
  const isTaken = async (member: Reader) => {
    const { stdout } = await member.run(["corosync-cmapctl", "quorum.device."], { timeoutMs: 10_000 });
    return /^quorum\.device\.net\.host \(str\) = (\S+)$/m.exec(stdout)?.[1] === address;
  };
  const taken = await poll(30_000, 500, async () =>
    (await Promise.all(members.map(isTaken))).includes(false) ? undefined : true,
  );
  // One that lost its power now would start with the old file, and end its corosync.
  await Promise.all(members.map((member) => member.change({ what: "sync", undo: "nothing" }, syncDisk)));
  if (taken) return;
  throw failed("not all nodes have loaded the new corosync.conf", "a node is offline or overloaded", {
    fix: "on this node, run tailmox doctor, then run the same command again",
  });
}

async function must(writer: Writer, argv: Argv): Promise<void> {
  const { exitCode, stdout, stderr } = await writer.run(argv, { timeoutMs: 60_000 });
  if (exitCode !== 0) throw failed(`${argv.join(" ")} failed on ${writer.name}`, stderr || stdout);
}

function failed(
  what: string,
  words: string,
  { fix = "fix the reported problem, then run the same command again; it starts from the beginning" } = {},
): UserError {
  return new UserError("E_VOTE", what, {
    likely: lastLines(words, 3) || "no error message was printed",
    fix,
  });
}
