/** Switches, routers, nodes and guests as anonymous network namespaces. Every command runs inside one of them. */

import { mkdtemp, readlink, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { closedGate, openGate } from "../../../src/host/gate.ts";
import { type Argv, openHost, type Transport } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import { commandFailed, run, runOrThrow, waitFor } from "../../../src/host/run.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { configPath, type GuestId } from "../../../src/pve/guests/guest.ts";

const processes: Bun.Subprocess[] = [];
const folders: string[] = [];

/** A namespace ends with the processes in it, and these end with the test because they wait for its input. */
export async function removeSites(): Promise<void> {
  for (const one of processes) one.kill();
  await Promise.all(processes.splice(0).map(({ exited }) => exited));
  await Promise.all(folders.splice(0).map((folder) => rm(folder, { recursive: true })));
}

export async function makeNamespace(name: string) {
  const holder = Bun.spawn(["unshare", "--net", "cat"], { stdin: "pipe" });
  processes.push(holder);
  const path = `/proc/${holder.pid}/ns/net`;
  const own = await readlink("/proc/self/ns/net");
  if (!(await waitFor(10_000, 10, async () => (await readlink(path)) !== own)))
    throw new Error("no namespace");
  const inside = (argv: Argv): Argv => ["nsenter", `--net=${path}`, ...argv];
  const must = async (argv: Argv, input = "") =>
    (await runOrThrow({ run }, inside(argv), commandFailed({ name }), { input })).stdout;
  return {
    pid: holder.pid,
    inside,
    must,
    ip: (...lines: string[]) => must(["ip", "-batch", "-"], `${lines.join("\n")}\n`),
    start: (argv: Argv) => processes.push(Bun.spawn([...inside(argv)], { stdin: "pipe" })),
  };
}
export type Namespace = Awaited<ReturnType<typeof makeNamespace>>;

let ports = 0;

/** Connects a new card of `device` to a bridge of `hub`. */
export async function connect(
  hub: Namespace,
  bridge: string,
  device: Namespace,
  card: string,
  port = `port${++ports}`,
) {
  await hub.ip(
    `link add ${port} type veth peer name ${card} netns ${device.pid}`,
    `link set ${port} master ${bridge} up`,
  );
}

export function addBridge(name: string): string[] {
  return [`link add ${name} type bridge`, `link set ${name} up`];
}

export async function addDevice(site: Namespace, bridge: string, mac: string, address: string) {
  const device = await makeNamespace(address);
  await connect(site, bridge, device, "eth0");
  await device.ip(`link set eth0 address ${mac} up`, `address add ${address}/24 dev eth0`);
  return device;
}

export async function addNode(name: string, site: Namespace, mac: string, address: string) {
  const namespace = await makeNamespace(name);
  await connect(site, "lan", namespace, "eno1");
  await namespace.ip(
    ...addBridge("vmbr0"),
    `link set vmbr0 address ${mac}`,
    "link set eno1 master vmbr0 up",
    `address add ${address}/24 dev vmbr0`,
    "route add default via 192.168.1.1",
  );
  const root = await mkdtemp(join(tmpdir(), "tailmox-learn-"));
  folders.push(root);
  const files = localTransport(name, root);
  const { text, list, write, remove } = files;
  const transport: Transport = {
    ...{ name, text, list, write, remove },
    run: (argv, options) => files.run(namespace.inside(argv), options),
  };
  const guests: (GuestId & ReturnType<typeof parseGuestConfig>)[] = [];
  const writeList = () => {
    const ids = Object.fromEntries(guests.map(({ id }) => [id, { node: name }]));
    return write("/etc/pve/.vmlist", JSON.stringify({ version: 1, ids }), 0o600);
  };
  await writeList();
  const configure = async (guest: GuestId, config: string) => {
    guests.push({ ...guest, ...parseGuestConfig(config) });
    await write(configPath(guest, name), config, 0o600);
    await writeList();
  };
  return {
    ...namespace,
    name,
    guests,
    configure,
    host: openHost(transport, openGate(noJournal), noJournal),
    /** The node in a dry run, in which any change throws. */
    readOnly: openHost(transport, closedGate, noJournal),
    /** Starts a VM that is silent until it is asked. `bridge` is where its port really is. */
    async startVm(id: string, addresses: readonly string[], options = "bridge=vmbr0", bridge = "vmbr0") {
      const guestMac = `bc:24:11:00:0${id.slice(0, 1)}:${id.slice(1)}`;
      await configure({ id, tool: "qm" }, `net0: virtio=${guestMac.toUpperCase()},${options}\n`);
      const guest = await makeNamespace(id);
      await connect(namespace, bridge, guest, "eth0", `tap${id}i0`);
      await guest.ip(
        `link set eth0 address ${guestMac} up`,
        ...addresses.map((one) => `address add ${one}/24 dev eth0`),
      );
      return guest;
    },
  };
}
export type TestNode = Awaited<ReturnType<typeof addNode>>;

const SEND_UDP = [
  "use Socket; my ($from, $port, $to) = @ARGV; socket(my $s, PF_INET, SOCK_DGRAM, 0) or die $!;",
  "bind($s, sockaddr_in($port, inet_aton($from))) or die $!;",
  'send($s, "x", 0, sockaddr_in($port + 1, inet_aton($to))) or die $!; select undef, undef, undef, 0.1;',
].join(" ");

/** Sends one packet, for which the sender has to use ARP. */
export async function talk(sender: Namespace, from: string, to: string, port = 4000): Promise<void> {
  await sender.ip("neigh flush all");
  await sender.must(["perl", "-e", SEND_UDP, from, String(port), to]);
}

/** Answers ARP for 192.168.30.1 in frames with the tag 30. This needs no VLAN support in the kernel. */
export const TAGGED_ROUTER: Argv = [
  "perl",
  "-e",
  [
    'my ($mac, $ip) = (pack("H12", "020000003001"), pack("C4", 192, 168, 30, 1)); socket(my $s, 17, 3, 0) or die $!;',
    'ioctl($s, 0x8933, my $card = pack("Z16 x24", "eth0")) or die $!;',
    'bind($s, pack("S n i x12", 17, 3, unpack("x16 i", $card))) or die $!;',
    'for (;;) { vec(my $ready = "", fileno $s, 1) = 1; vec($ready, 0, 1) = 1; select $ready, undef, undef, undef;',
    "exit if vec($ready, 0, 1); recv($s, my $frame, 100, 0);",
    'my ($type, $operation, $sender, $target) = unpack "x12 n x6 n a10 x6 a4", $frame;',
    "next if $type != 0x806 || $operation != 1 || $target ne $ip;",
    'send($s, substr($sender, 0, 6) . $mac . pack("n5 CC n", 0x8100, 30, 0x806, 1, 0x800, 6, 4, 2) . $mac . $ip . $sender, 0) }',
  ].join(" "),
];
