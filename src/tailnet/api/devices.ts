import { UserError } from "../../errors.ts";
import { answersTo } from "../../host/names.ts";
import { isTooOldForServices } from "../services.ts";
import type { ControlPlane, Device, Service, ServiceHost } from "./server.ts";

interface PruneOptions {
  /** Names or IDs. An empty list selects the stale devices. */
  readonly wanted: readonly string[];
  /** The addresses of the nodes in this host's own cluster. */
  readonly nodeAddresses: readonly string[];
  /** Whether a named device may be deleted although it is online or is a cluster node. */
  readonly acceptOnline: boolean;
}

/**
 * Returns the devices to delete, each with the reason. Throws E_DEVICE_NOT_FOUND for a name that matches no tagged
 * device or several, and E_DEVICE_KEPT for a device that is in use.
 */
export function chooseDevices(
  tagged: readonly Device[],
  { wanted, nodeAddresses, acceptOnline }: PruneOptions,
  nowMs: number,
): readonly StaleDevice[] {
  const isClusterNode = ({ addresses }: Device) =>
    addresses.some((address) => nodeAddresses.includes(address));
  if (wanted.length === 0) return staleDevices(tagged, nowMs).filter(({ device }) => !isClusterNode(device));
  return [...new Set(wanted.map((name) => find(tagged, name)))].map((device) => {
    if (!acceptOnline && isClusterNode(device))
      throw inUse(
        device,
        "is a node of this cluster",
        `if it has failed permanently, run tailmox remove ${device.hostname} here first`,
      );
    if (!acceptOnline && device.online)
      throw inUse(device, "is online", `run tailscale logout on ${device.name} first`);
    return { device, why: "named" };
  });
}

function find(tagged: readonly Device[], name: string): Device {
  const byId = tagged.find(({ id }) => id === name);
  const found = tagged.filter((device) =>
    answersTo([device.name, device.dnsName, device.hostname, ...device.addresses], name),
  );
  const [only, another] = found;
  if (byId) return byId;
  if (only && !another) return only;
  const ids = found.map(({ id, name: own }) => `${own} is ${id}`).join(", ");
  throw only
    ? new UserError("E_DEVICE_NOT_FOUND", `${found.length} devices are called "${name}"`, {
        likely: `a host was reinstalled: ${ids}`,
        fix: "give the device's ID instead of its name",
      })
    : new UserError("E_DEVICE_NOT_FOUND", `no tagged device is called "${name}"`, {
        likely: "it was deleted, or has a different tag",
        fix: "list the devices with tailmox tailnet devices",
      });
}

function inUse({ name, id }: Device, why: string, instead: string): UserError {
  return new UserError("E_DEVICE_KEPT", `${name} (${id}) ${why}`, {
    likely: "it is still in use, or you meant another device",
    fix: `${instead}, or delete it anyway with --accept-risk online`,
  });
}

interface StaleDevice {
  readonly device: Device;
  /** Why it counts as stale. */
  readonly why: string;
}

/**
 * Finds the devices that reinstalled hosts have left behind. Such a device has been offline for at least an hour, and
 * has not been seen since an online device with the same hostname and tag was added. Being offline is not enough,
 * because a host that is powered off looks the same as one that no longer exists.
 */
export function staleDevices(devices: readonly Device[], nowMs: number): readonly StaleDevice[] {
  return devices.flatMap((device) => {
    const seenMs = Date.parse(device.lastSeen ?? "");
    if (device.online || device.external || Number.isNaN(seenMs) || nowMs - seenMs < HOUR_MS) return [];
    const successor = devices.find(
      (other) =>
        other !== device &&
        other.online &&
        other.hostname === device.hostname &&
        device.tags.some((tag) => other.tags.includes(tag)) &&
        Date.parse(other.created) > seenMs,
    );
    if (!successor) return [];
    const why = `not seen since ${successor.name} was added, which has the same hostname and is online`;
    return [{ device, why }];
  });
}

/** Lists the devices with exactly this tag, except those that another tailnet shares. */
export async function taggedDevices(plane: ControlPlane, tag: string): Promise<Device[]> {
  return (await plane.devices()).filter(({ tags, external }) => tags.includes(tag) && !external);
}

/** Returns the devices that share a hostname, grouped by that name. */
export function duplicates(devices: readonly Device[]): ReadonlyMap<string, readonly Device[]> {
  const byName = Map.groupBy(devices, ({ hostname }) => hostname);
  return new Map([...byName].filter(([, same]) => same.length > 1));
}

const HOUR_MS = 3_600_000;

/** The state of a Tailscale Service on each host. */
export interface ServiceState {
  readonly service: Service | undefined;
  readonly hosts: readonly ServiceHostState[];
  /** At least one host serves it. */
  readonly ready: boolean;
}

interface ServiceHostState {
  readonly name: string;
  readonly approval: ServiceHost["approval"] | "not offered";
  readonly configured: string;
  /** Why this host does not serve it, and the fix. It is undefined if the host serves it. */
  readonly blocked: string | undefined;
}

/** Combines what the control server says about a Service and about the tagged devices. */
export function serviceState(
  service: Service | undefined,
  offers: readonly ServiceHost[],
  tagged: readonly Device[],
): ServiceState {
  const hosts = tagged.map((device): ServiceHostState => {
    const offer = offers.find(({ device: id }) => id === device.id);
    const { approval = "not offered", configured = "-" } = offer ?? {};
    return {
      name: device.name,
      approval,
      configured,
      blocked: service && obstacleOf(service.name, device, offer),
    };
  });
  const untagged = offers.filter(({ device: id }) => !tagged.some((device) => device.id === id));
  return {
    service,
    hosts: [
      ...hosts,
      ...untagged.map(({ device, approval, configured }) => ({
        name: device,
        approval,
        configured,
        blocked: "it advertises the Service, but does not have the cluster's tag",
      })),
    ],
    ready: service !== undefined && hosts.some(({ blocked }) => blocked === undefined),
  };
}

function obstacleOf(service: string, device: Device, offer: ServiceHost | undefined): string | undefined {
  if (isTooOldForServices(device.version))
    return `Tailscale ${device.version} is too old for Services; update it to 1.86 or later`;
  if (!device.online) return "it is offline";
  const serve = `tailscale serve --service=${service} --https=443 https+insecure://127.0.0.1:8006`;
  if (!offer) return `it does not advertise the Service. On that node, run: ${serve}`;
  if (offer.approval === "not-approved") {
    return `it is not approved. Approve it in the admin console, or approve all nodes with tailmox tailnet policy apply --service ${service}`;
  }
  // tailscaled sometimes misses an approval that comes after it has advertised the Service
  // (docs/dev/facts/tailscale.md#services).
  if (offer.configured !== "ready")
    return `it is not ready (${offer.configured}). On that node, run: tailscale serve clear ${service}; ${serve}`;
  return undefined;
}
