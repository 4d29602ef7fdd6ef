import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { guestTitle } from "../../guests/replication/volumes.ts";
import type { Argv, Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { disksOf, isShared } from "../../membership/remove/stranded-guests.ts";
import { ask } from "../ask.ts";
import { must } from "../files/config-files.ts";
import { readGuestNumbers } from "../files/pve-files.ts";
import { parseSections, type Section, setting } from "../files/section-file.ts";
import type { ClusterConfig, Nodes } from "../nodes.ts";
import { ownerOf } from "../nodes.ts";

/** What a guest needs of the host that runs it. */
export interface GuestSetup {
  readonly id: string;
  readonly title: string;
  readonly home: string;
  readonly tool: "qm" | "pct";
  /** Without snapshots, and without what is pending. */
  readonly settings: ReadonlyMap<string, string>;
  readonly memoryBytes: number;
  readonly disks: readonly GuestDisk[];
  /** Of the ZFS storages that it names anywhere. */
  readonly pools: readonly string[];
  /** The state that HA is to keep it in; undefined where HA leaves it alone. */
  readonly ha: string | undefined;
}

interface GuestDisk {
  readonly volid: string;
  readonly storage: Section | undefined;
  readonly isShared: boolean;
  /** Undefined where it is not on a host's own ZFS. */
  readonly dataset: string | undefined;
}

/** Throws E_COPY_GUEST. */
export async function readSetup(cluster: ClusterConfig, id: string): Promise<GuestSetup> {
  const home = ownerOf(cluster, id);
  const paths = [
    configPath({ id, tool: "qm" }, home),
    configPath({ id, tool: "pct" }, home),
    "/etc/pve/ha/resources.cfg",
  ];
  const [vm, container = "", resources = ""] = await Promise.all(
    paths.map((path) => cluster.here.text(path)),
  );
  const resource = parseSections(resources).find((one) => one.id === id);
  const state = resource && (setting(resource, "state") ?? "started");
  const ha = state === "ignored" ? undefined : state;
  return setupOf({ id, home, ha, tool: vm === undefined ? "pct" : "qm" }, vm ?? container, cluster.storages);
}

export function setupOf(
  known: Pick<GuestSetup, "id" | "home" | "tool" | "ha">,
  config: string,
  storages: readonly Section[],
): GuestSetup {
  const lines = (config.split(/^\[/m)[0] ?? "").matchAll(/^([a-z][\w.-]*):[ \t]*(.*\S)/gm);
  const settings = new Map([...lines].map(([, key = "", value = ""]) => [key, value]));
  const own = storages.filter((one) => one.type === "zfspool" && !isShared(one));
  const named = [...config.matchAll(/^\w+:(?:.*[ ,=])?([\w.-]+):[a-z]+-\d+-/gm)].map(([, id]) => id);
  const disks = disksOf(config).map((volid): GuestDisk => {
    const storage = storages.find(({ id }) => id === volid.split(":")[0]);
    const pool = storage && own.includes(storage) ? setting(storage, "pool") : undefined;
    return {
      volid,
      storage,
      isShared: storage !== undefined && isShared(storage),
      dataset: pool && `${pool}/${volid.split(/[:/]/).at(-1)}`,
    };
  });
  return {
    ...known,
    title: guestTitle(known.id, config),
    settings,
    memoryBytes: Number(/\d+/.exec(settings.get("memory") ?? "")?.[0] ?? 512) * 2 ** 20,
    disks,
    pools: [
      ...new Set(own.filter(({ id }) => named.includes(id)).flatMap((one) => setting(one, "pool") ?? [])),
    ],
  };
}

export function configPath({ id, tool }: Pick<GuestSetup, "id" | "tool">, node: string): string {
  return `/etc/pve/nodes/${node}/${tool === "qm" ? "qemu-server" : "lxc"}/${id}.conf`;
}

/** Also of `agent: enabled=1,type=isa`. */
export function isSet({ settings }: GuestSetup, key: string): boolean {
  return /(?:^|,)(?:enabled=)?(?:1|on|yes|true)(?:,|$)/i.test(settings.get(key) ?? "");
}

/** Of `startup: order=2,up=30`. Those without an order come last. */
export function startupOf({ settings }: GuestSetup): { readonly order: number; readonly upMs: number } {
  const text = settings.get("startup") ?? "";
  const order = Number(/(?:^|,)(?:order=)?(\d+)/.exec(text)?.[1] ?? Number.MAX_SAFE_INTEGER);
  return { order, upMs: Number(/up=(\d+)/.exec(text)?.[1] ?? 0) * 1000 };
}

export function byBootOrder(one: GuestSetup, other: GuestSetup): number {
  return startupOf(one).order - startupOf(other).order || Number(one.id) - Number(other.id);
}

/** Throws E_GUEST_FAILED where the host does not say. */
export async function isRunning(
  host: Reader,
  { id, tool }: Pick<GuestSetup, "id" | "tool">,
): Promise<boolean> {
  const { stdout, stderr } = await ask(host, [tool, "status", id]);
  const state = /^status: (\w+)/m.exec(stdout)?.[1];
  if (state === undefined) throw failed(host, [tool, "status", id], stderr);
  return state !== "stopped";
}

/** One of Proxmox's commands about a guest, as one change. Throws E_GUEST_FAILED. */
export async function order(host: Host, argv: Argv, timeoutMs = 600_000): Promise<void> {
  const { exitCode, stdout, stderr } = await host.change(
    { what: argv.join(" "), undo: "see tailmox help failover" },
    (writer) => writer.run(argv, { timeoutMs }),
  );
  // A migration tells its reason in its log, and ends with "migration aborted".
  if (exitCode !== 0) throw failed(host, argv, /ERROR: (.*)/.exec(stdout)?.[1] ?? (stderr.trim() || stdout));
}

/** From then on the guest is that member's. Throws E_PVE_WRITE. */
export async function handTo(host: Host, guest: GuestSetup): Promise<void> {
  const [from, to] = [configPath(guest, guest.home), configPath(guest, host.name)];
  await host.change(
    { what: `mv ${from} ${to}`, undo: `tailmox migrate ${guest.id} ${guest.home}` },
    (writer) => must(writer, ["mv", "-T", from, to]),
  );
}

/** Whether a guest has come to a member. The list of guests shows that up to a second late. */
export async function hasArrived(here: Reader, id: string, name: string): Promise<boolean> {
  const isThere = async () => (await readGuestNumbers(here)).get(id) === name || undefined;
  return (await poll(5_000, 200, isThere)) === true;
}

function failed({ name }: Reader, argv: Argv, said: string): UserError {
  return new UserError("E_GUEST_FAILED", `${argv.slice(0, 3).join(" ")} failed on ${name}`, {
    likely: lastLines(said, 3) || "it timed out",
    fix: `correct the cause, then run the same command again. The task history of ${name} has the details`,
  });
}

/** The VMs and containers of a cluster. */
export interface Guests {
  read(id: string): Promise<GuestSetup>;
}

export function openGuests(nodes: Nodes): Guests {
  return { read: async (id) => readSetup(await nodes.config(), id) };
}
