import { closedGate, openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { type CreateRequest, createTestbed } from "../../../src/testbed/create.ts";
import { destroyTestbed } from "../../../src/testbed/destroy.ts";
import { type RevertOptions, revertTestbed } from "../../../src/testbed/revert.ts";
import { openTestbedHost } from "../../../src/testbed/vms.ts";
import { silentProgress } from "../membership/up/options.ts";
import { type FakeProxmox, fakeProxmox, proxmoxWith, TEMPLATE } from "./fake-proxmox.ts";

export const ui = { progress: silentProgress, ask: undefined, journal: noJournal };

const WISHES: CreateRequest = {
  template: TEMPLATE,
  image: undefined,
  nodes: 2,
  prefix: "tailmox-test",
  vmid: 201,
  storage: undefined,
  bridge: "vmbr0",
  memoryMiB: 4096,
  cores: 2,
  snapshot: "ready-for-testing",
  acceptNoNested: false,
  yes: true,
  dryRun: false,
  bootMs: 300,
};

export async function groundOf(fake: FakeProxmox, dryRun = false) {
  const host = openHost(fake.carrier, dryRun ? closedGate : openGate(noJournal), noJournal);
  return openTestbedHost(host);
}

export async function create(fake: FakeProxmox, options: Partial<CreateRequest> = {}) {
  return createTestbed(await groundOf(fake, options.dryRun), { ...WISHES, ...options }, ui);
}

export async function revert(fake: FakeProxmox, options: Partial<RevertOptions> = {}) {
  const all = { wanted: [], snapshot: undefined, plane: undefined, yes: true, dryRun: false, bootMs: 300 };
  return revertTestbed(await groundOf(fake, options.dryRun), { ...all, ...options }, ui);
}

export async function destroy(fake: FakeProxmox) {
  const options = { wanted: [], plane: undefined, yes: true, dryRun: false };
  return destroyTestbed(await groundOf(fake), options, ui);
}

let made: Promise<FakeProxmox> | undefined;

/** A Proxmox host with a testbed of two; each caller has its own. */
export async function bedOfTwo(): Promise<FakeProxmox> {
  made ??= (async () => {
    const fake = fakeProxmox();
    await create(fake);
    return fake;
  })();
  const { vms, files } = await made;
  return proxmoxWith(structuredClone(vms), new Map(files));
}
