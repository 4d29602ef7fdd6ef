import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import type { ControlPlane, Device } from "../tailnet/api/server.ts";
import { readTailnet, withTag } from "../tailnet/cli/tailnet.ts";
import type { Guest } from "./guest.ts";
import type { RecordedDevice, TestbedHost, TestVm } from "./vms.ts";
import { sameDevice, updateMark, withDevice } from "./vms.ts";

/**
 * Returns the VM's tailnet device, or undefined if it is in no tailnet. Throws E_TAILSCALE_DOWN if that cannot be read.
 */
export async function readDevice(inside: Reader): Promise<RecordedDevice | undefined> {
  const facts = await readTailnet(inside);
  if (facts.kind !== "answers") return undefined;
  const { id, address } = facts.status.self;
  if (id === "" || address === undefined) return undefined;
  return { id, address, server: facts.prefs.loginServer };
}

/**
 * Records the VM's tailnet device in its marker, so that it can be deleted later. A clone without its own identity is
 * skipped, because it still shows its template's device.
 */
export async function recordDevice(hypervisor: TestbedHost, { vm, inside }: Guest): Promise<TestVm> {
  if (vm.mark.stage !== "named" && vm.mark.stage !== "ready") return vm;
  const device = await readDevice(inside).catch(() => undefined);
  return device ? updateMark(hypervisor, vm, (mark) => withDevice(mark, device)) : vm;
}

/**
 * Deletes the stale devices of these VMs from the tailnet, and returns their names. It also removes them from the
 * markers, because the control server may reuse an ID.
 */
export async function forgetDevices(
  hypervisor: TestbedHost,
  plane: ControlPlane,
  histories: readonly DeviceHistory[],
): Promise<string[]> {
  const stale = staleTestDevices(histories, await plane.devices(), plane);
  for (const { device, recorded, vm } of stale) {
    const change = {
      what: `delete the device ${device.name} (${device.id}), which belonged to ${vm.name}`,
      undo: "none: the VM logs in again as a new device",
    };
    await hypervisor.host.change(change, () => plane.deleteDevice(device.id));
    await updateMark(hypervisor, vm, (mark) => ({
      ...mark,
      devices: mark.devices.filter((one) => !sameDevice(one, recorded)),
    }));
  }
  return stale.map(({ device }) => device.name);
}

/** The known devices of one VM, after it was rolled back or before it is destroyed. */
export interface DeviceHistory {
  readonly vm: TestVm;
  /** Every device that the VM has had. */
  readonly recorded: readonly RecordedDevice[];
  /** Its current device, and those that its snapshots still need. */
  readonly needed: readonly RecordedDevice[];
}

interface StaleTestDevice {
  readonly device: Device;
  readonly recorded: RecordedDevice;
  readonly vm: TestVm;
}

/**
 * Selects the devices that were recorded for one of these VMs and are no longer needed. ID, address and control server
 * must match; tag and name are ignored.
 */
export function staleTestDevices(
  histories: readonly DeviceHistory[],
  listed: readonly Device[],
  server: Pick<ControlPlane, "kind" | "url">,
): StaleTestDevice[] {
  const needed = histories.flatMap((history) => history.needed);
  return histories.flatMap(({ vm, recorded }) =>
    recorded.flatMap((device) => {
      const isIt = (other: RecordedDevice) => sameDevice(other, device);
      // If two VMs have recorded the same device, one is a clone of the other, and its owner is unknown.
      const isShared = histories.some((other) => other.vm.vmid !== vm.vmid && other.recorded.some(isIt));
      if (needed.some(isIt) || isShared || !isOf(device, server)) return [];
      const found = listed.find(
        ({ id, addresses, external }) => id === device.id && addresses.includes(device.address) && !external,
      );
      return found ? [{ device: found, recorded: device, vm }] : [];
    }),
  );
}

/** Every headscale server numbers its devices from 1, whereas the IDs of Tailscale's own server are unique. */
function isOf(device: RecordedDevice, { kind, url }: Pick<ControlPlane, "kind" | "url">): boolean {
  return kind !== "headscale" || hostOf(device.server) === hostOf(url);
}

function hostOf(url: string): string {
  return URL.parse(url)?.hostname ?? url;
}

/** A tailnet device that has the test run's tag. */
interface Tagged {
  readonly id: string;
  readonly name: string;
}

/**
 * Throws E_TESTBED_STRANGER if no marker records one of the tagged devices, because the test run would form a cluster
 * with that host.
 */
export function assertNoForeignDevices(tagged: readonly Tagged[], vms: readonly TestVm[], tag: string): void {
  const own = new Set(vms.flatMap(({ mark }) => mark.devices.map(({ id }) => id)));
  const others = tagged.filter(({ id }) => !own.has(id)).map(({ name }) => name);
  if (others.length === 0) return;
  throw new UserError(
    "E_TESTBED_STRANGER",
    `${others.join(", ")} ${others.length === 1 ? "has" : "have"} ${tag}, but ${others.length === 1 ? "is" : "are"} not part of this testbed`,
    {
      likely: "another testbed or your production hosts use the same tag; nothing was changed",
      fix: "choose a different tag with --tag tag:NAME; it must be listed under tagOwners in the tailnet policy",
    },
  );
}

/** Lists the tagged peers of one host. A host that is in no tailnet has none. */
export async function taggedPeers(reader: Reader, tag: string): Promise<Tagged[]> {
  const facts = await readTailnet(reader);
  return facts.kind === "answers" ? withTag(facts.status.peers, tag) : [];
}
