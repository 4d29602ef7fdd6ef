import { z } from "zod";

const name = z.string().regex(/^[a-zA-Z0-9]([a-zA-Z0-9-]*[a-zA-Z0-9])?$/, "letters, digits and hyphens only");

/** What the WAN between two places does. Times in ms, loss a fraction 0..1, rate in Mbit/s. */
export const linkSettings = z.object({
  /** Round-trip time in ms; half of it is spent in each direction. */
  rttMs: z.number().min(0).max(10_000),
  /** Uniform extra delay per packet and direction, 0..jitterMs. */
  jitterMs: z.number().min(0).max(10_000).optional(),
  /** Independent loss per packet and direction. */
  loss: z.number().min(0).max(1).optional(),
  /** Bursts (Gilbert-Elliott): chance per packet that a burst of loss begins, and its mean length in packets. */
  burst: z.object({ start: z.number().min(0).max(1), meanPackets: z.number().min(1) }).optional(),
  rateMbit: z.number().positive().optional(),
  /** Bytes that may wait for the rate before packets are dropped; default 64 KiB. */
  queueBytes: z.number().int().positive().optional(),
  /** Makes the rate a policer: nothing waits, and what exceeds a token bucket of this many bytes is dropped. */
  bucketBytes: z.number().int().positive().optional(),
  /** Larger IP packets are dropped without any notice. */
  mtu: z.number().int().min(68).optional(),
  /** Nothing passes for `lastsMs` in every `everyMs`, as when a dish turns to the next satellite. */
  gap: z.object({ everyMs: z.number().positive(), lastsMs: z.number().positive() }).optional(),
});
export type LinkSettings = z.infer<typeof linkSettings>;

const network = z.object({
  /** The router has .1, hosts have .11 and up, and DHCP gives out .100 to .199. Two sites may use the same one. */
  subnet: z.string().regex(/^(\d{1,3}\.){3}0\/24$/, "a /24, such as 192.168.1.0/24"),
  /** The address of each device, by its name. A device is a network namespace that runs lab/lan/device. */
  devices: z.record(name, z.ipv4()).optional(),
});

const lan = network.extend({
  /** Each is a separate switch, to which hosts connect the bridge that Proxmox would create: vmbr0v20 for tag 20. */
  vlans: z.array(network.extend({ tag: z.number().int().min(1).max(4094) })).optional(),
  /** The address that DHCP gives to each MAC. */
  reserved: z.record(z.string().regex(/^([\da-f]{2}:){5}[\da-f]{2}$/), z.ipv4()).optional(),
  /** The router forwards these TCP ports of its public address. */
  forwarded: z.array(z.object({ port: z.number().int(), to: z.ipv4(), toPort: z.number().int() })).optional(),
});

const site = z.object({
  name,
  /** true: hosts have LAN addresses only and reach the internet through a router that masquerades. */
  nat: z.boolean().optional(),
  /** How that router maps ports: kept while free (default; direct paths work), or random per peer (they do not). */
  natPorts: z.enum(["preserve", "random"]).optional(),
  /** With `nat`: the router serves DHCP and DNS, Proxmox hosts have vmbr0, and guests have a network (docs/dev/lab.md#lans). */
  lan: lan.optional(),
});

const host = z.object({
  name,
  /** The hostname with which it is installed, if that is not its name in the lab. Hosts may share one. */
  hostname: name.optional(),
  site: name,
  release: z.enum(["pve8", "pve9"]),
  /** Debian alone, without Proxmox: a rented machine, a Raspberry Pi. */
  plain: z.boolean().optional(),
  /** A root file system prepared by somebody else, instead of the lab's own image. */
  rootfs: z.string().optional(),
  /** true: the tailscale package is installed (not logged in) before the first boot. */
  tailscale: z.boolean().optional(),
  /** true: a real ZFS pool, rpool, of 4 GiB (docs/dev/lab.md#zfs). */
  zfs: z.boolean().optional(),
  /** true: the host's programs see the real data of ZFS volumes (docs/dev/lab.md#real-volumes). */
  realZvols: z.boolean().optional(),
  /** true: a real thin pool, pve/data, of 3 GiB as the storage local-lvm (docs/dev/lab.md#lvm-thin). */
  lvm: z.boolean().optional(),
  /** A bay: room for a VM of the host named here. Its network stands ready; its disk comes with the VM. */
  bayOf: name.optional(),
});

/** A lab as its author writes it: places, hosts, and what lies between them. */
export const scenario = z.object({
  name,
  summary: z.string(),
  tailnet: z.enum(["headscale", "hosted", "none"]),
  sites: z.array(site).min(1),
  hosts: z.array(host).min(1),
  /** Between sites, hosts, "control" and "internet"; the most specific wins; unnamed pairs take `defaultLink`. */
  links: z.array(linkSettings.extend({ a: name, b: name })).default([]),
  defaultLink: linkSettings.default({ rttMs: 20 }),
});
export type Scenario = z.infer<typeof scenario>;
/** As written in lab/scenarios/*.ts: defaults may be left out. */
export type ScenarioInput = z.input<typeof scenario>;
