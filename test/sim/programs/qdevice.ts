import { type Call, Exit, type Program, type SimNode, type World } from "../world.ts";

/*
 * What `tailmox qdevice add` runs (docs/dev/facts/proxmox.md#third-vote). The programs answer only in a cluster that was
 * passed to `addQdeviceHost` or `certifyQdevice`. A certificate is a text that names its authority and its cluster.
 */

/** The QDevice host. A test changes these at any time. */
interface Qnetd {
  readonly host: SimNode | undefined;
  tags: string[];
  keyExpiry?: string;
  mac: string;
  /** Whether a firewall drops this node's connections to the port. */
  isBlocked: (node: SimNode) => boolean;
  /** Whether tailmox's temporary listener has the port. */
  isListening: boolean;
}

const hosts = new WeakMap<World, Qnetd>();
const QNETD_STORE = "/etc/corosync/qnetd/nssdb";
const STORE = "/etc/corosync/qdevice/net/nssdb";
const AUTHORITY = "the authority";

/** Makes a standalone host a Debian host on which, as on the nodes, no QDevice package is installed yet. */
export function addQdeviceHost(world: World, name: string): Qnetd & { readonly host: SimNode } {
  const host = world.node(name);
  const qnetd = { host, tags: [], mac: "bc:24:11:00:00:99", isBlocked: () => false, isListening: false };
  hosts.set(world, qnetd);
  for (const node of world.nodes) node.stopped.add("corosync-qdevice").add("corosync-qnetd");
  return qnetd;
}

/**
 * Gives the nodes of a cluster with `qdevice: true` the package and the certificates of their QDevice. Nobody can log
 * in to its host, which is on `world.qdeviceIsland`.
 */
export function certifyQdevice(world: World): Pick<Qnetd, "isBlocked"> {
  const qnetd = { host: undefined, tags: [], mac: "", isBlocked: () => false, isListening: false };
  hosts.set(world, qnetd);
  for (const node of world.nodes) {
    if (!node.votes.device) {
      node.stopped.add("corosync-qdevice");
      continue;
    }
    installPackage(node, "corosync-qdevice");
    node.write(`${STORE}/authority`, AUTHORITY);
    node.write(`${STORE}/certificate`, `tailmox by ${AUTHORITY}`);
    node.sync();
  }
  return qnetd;
}

/** Installing a package does not start its service, as with a policy-rc.d that forbids it. */
export function installPackage(node: SimNode, name: string): void {
  node.write(`/usr/bin/${name}`, "");
  if (name === "corosync-qnetd") node.write(`${QNETD_STORE}/qnetd-cacert.crt`, AUTHORITY);
}

function need(node: SimNode, path = ""): string {
  const text = node.read(path);
  if (text === undefined) throw new Exit(`${path}: No such file or directory`);
  return text;
}

function certutil({ node, args: [flag, , operand] }: Call): string {
  need(node, "/usr/bin/corosync-qdevice");
  if (flag === "-i") {
    if (node.read(`${STORE}/authority`) !== undefined) throw new Exit("Certificate database already exists");
    node.write(`${STORE}/authority`, need(node, operand));
    return "";
  }
  need(node, `${STORE}/authority`);
  if (flag === "-r") node.write(`${STORE}/qdevice-net-node.crq`, operand);
  else node.write(`${STORE}/certificate`, need(node, operand));
  if (flag === "-M") node.write(`${STORE}/qdevice-net-node.p12`, need(node, operand));
  return "";
}

const isServed = (node: SimNode, { host, isBlocked }: Qnetd) =>
  (host ? node.reaches(host) : node.island === node.world.qdeviceIsland) && !isBlocked(node);

const PROGRAMS: Record<string, (call: Call, qnetd: Qnetd) => ReturnType<Program>> = {
  base64: ({ node, args }) => btoa(need(node, args[1])),
  ip: ({ node }, { mac }) => JSON.stringify([{ address: mac, addr_info: [{ local: node.address }] }]),
  tailscale({ world, node, args }, { host, tags, keyExpiry, isBlocked }) {
    const { name, address } = node;
    if (args[1] === "netmap") {
      const SrcIPs = world.nodes.filter((one) => node !== host || !isBlocked(one)).map((one) => one.address);
      return JSON.stringify({
        PacketFilterRules: [{ SrcIPs, DstPorts: [{ IP: "*", Ports: { First: 0, Last: 65_535 } }] }],
      });
    }
    const Self = { ID: name, DNSName: `${name}.example.ts.net.`, TailscaleIPs: [address], Tags: tags };
    return JSON.stringify({
      Version: "1.102.3",
      TUN: true,
      BackendState: "Running",
      Self: { ...Self, KeyExpiry: node === host ? keyExpiry : undefined },
      Peer:
        !host || node === host || isBlocked(node)
          ? {}
          : {
              qnetd: {
                DNSName: `${host.name}.example.ts.net.`,
                TailscaleIPs: [host.address],
                KeyExpiry: keyExpiry,
              },
            },
    });
  },
  "dpkg-query"({ node, args }) {
    if (!args[1]?.startsWith("--showformat")) return undefined;
    return node.read(`/usr/bin/${args[2]}`) === undefined ? "" : "installed";
  },
  async env({ node, args, sleep }) {
    await sleep(10_000);
    if (args.includes("install")) installPackage(node, args.at(-1) ?? "");
    return "";
  },
  async "measure-stream.pl"({ node, args, sleep }, qnetd) {
    if (args[0] === "receive") {
      qnetd.isListening = true;
      await sleep(7_000);
      qnetd.isListening = false;
      return "";
    }
    await sleep(1_000);
    if (isServed(node, qnetd) && (qnetd.isListening || !qnetd.host?.stopped.has("corosync-qnetd"))) return "";
    throw new Exit("Connection timed out");
  },
  "corosync-qdevice-net-certutil": certutil,
  "corosync-qnetd-certutil"({ node, args: [, , request, , cluster] }) {
    const authority = need(node, `${QNETD_STORE}/qnetd-cacert.crt`);
    node.write(`${QNETD_STORE}/cluster-${cluster}.crt`, `${need(node, request)} by ${authority}`);
    return "";
  },
  /** The daemon needs its section in corosync.conf. One that cannot connect runs, but gives no vote. */
  systemctl({ node, args }, qnetd) {
    if (args.join(" ") !== "restart corosync-qdevice") return undefined;
    need(node, "/usr/bin/corosync-qdevice");
    if (!node.votes.device) throw new Exit("Job for corosync-qdevice.service failed");
    const isCertified = node.read(`${STORE}/certificate`) === `tailmox by ${AUTHORITY}`;
    if (isCertified && isServed(node, qnetd) && !qnetd.host?.stopped.has("corosync-qnetd")) return undefined;
    node.stopService("corosync-qdevice");
    return "";
  },
};

const ofQnetd: Record<string, Program> = Object.fromEntries(
  Object.entries(PROGRAMS).map(([name, program]): [string, Program] => [
    name,
    (call) => {
      const qnetd = hosts.get(call.world);
      if (!qnetd?.host && ["ip", "tailscale"].includes(name)) return undefined;
      return qnetd && program(call, qnetd);
    },
  ]),
);

const responds = ({ world, node }: Call) => node.island === world.qdeviceIsland;

export const overrides: Record<string, Program> = {
  ...ofQnetd,
  "try-connect.pl"(call) {
    if (call.args[1] !== "5403") return undefined;
    if (!responds(call)) throw new Exit("Connection timed out");
    return "";
  },
  async "restore-qdevice-vote.sh"(call) {
    const { node, sleep, exec } = call;
    while (node.ignoresQdevice && node.ring.length === 1 && !responds(call)) await sleep(2_000);
    if (node.ignoresQdevice) await exec(["corosync-cmapctl", "-s", "quorum.device.votes", "u32", "1"]);
    if (node.votes.device) await exec(["systemctl", "restart", "corosync-qdevice"]);
    return "";
  },
};
