/**
 * Creates the VMs of `tailmox testbed`, in which an owner can try tailmox on a single Proxmox host. The other files of
 * this folder control and destroy them, and must never take another VM for one of these
 * (docs/dev/decisions.md#test-vms).
 */

import { readMembership } from "../cluster/membership.ts";
import { UserError } from "../errors.ts";
import { counted } from "../format.ts";
import type { Host } from "../host/host.ts";
import { concurrently, poll } from "../host/run.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { readLocalNode } from "../pve/node.ts";
import { awaitGuest, publicRootKey, rootKey } from "./guest.ts";
import { authorizeKey, giveIdentity, type Identity, readIdentity, sharedIdentities } from "./identity.ts";
import { findVm, makeVm } from "./make-vm.ts";
import { type CreateOptions, type CreatePlan, type NodePlan, planCreate, readCreateFacts } from "./plan.ts";
import { bootVm, startVm, stopVm } from "./power.ts";
import { takeSnapshot } from "./snapshots.ts";
import { type Mark, type TestbedHost, type TestVm, updateMark } from "./vms.ts";

export interface CreateRequest extends CreateOptions, Consent {
  /** How long a VM may take to boot. */
  readonly bootMs: number;
}

/** The `result` of `tailmox testbed create --json`. */
export interface CreateResult {
  readonly outcome: "created" | "nothing to do" | "dry run";
  readonly snapshot: string;
  readonly nodes: readonly { readonly name: string; readonly vmid: number; readonly address?: string }[];
}

/**
 * Creates the test VMs. Each VM's marker records its stage, so a second run finishes what the first began: "making"
 * (its disk is incomplete) -> "made" (it is still identical to its template) -> "named" (it has its own identity) ->
 * "ready" (it has its snapshot, and was verified).
 */
export async function createTestbed(
  hypervisor: TestbedHost,
  options: CreateRequest,
  ui: Ui,
): Promise<CreateResult> {
  const { progress } = ui;
  const phase = progress.phase("Host", "checking space, template, bridge and nested virtualization");
  const facts = await readCreateFacts(hypervisor, options);
  const plan = planCreate(options, facts);
  const key = await rootKey(hypervisor.host);
  const { storage, neededGiB, neededMiB } = plan;
  phase.ok(
    `${hypervisor.node}, Proxmox VE ${hypervisor.pve}; ${storage.name} (${storage.type}) has ` +
      `${storage.freeGiB.toFixed(0)} GiB free; ${(facts.freeMemoryMiB / 1024).toFixed(1)} GiB of memory is free`,
  );
  for (const { vmid, name } of plan.namesakes) {
    progress.note(
      `!! VM ${vmid} has the same name, ${name}. It is not part of the testbed, and will not be changed.`,
    );
  }
  const result = {
    snapshot: options.snapshot,
    nodes: plan.nodes.map(({ name, vmid }) => ({ name, vmid })),
  };
  const open = plan.nodes.filter(({ present }) => present?.mark.stage !== "ready");
  if (open.length === 0) return { ...result, outcome: "nothing to do" };
  const identities = new Map<string, Identity>();
  const steps = createSteps(hypervisor, plan, options, open, key, identities);
  const title = `Plan for a testbed of ${counted(plan.nodes.length, "VM")} on ${hypervisor.node}`;
  const losses = [
    `The testbed needs ${neededGiB.toFixed(1)} GiB on ${storage.name} and ${(neededMiB / 1024).toFixed(1)} GiB of memory.`,
  ];
  const command = "testbed create";
  if (!(await agreed({ command, title, steps, losses }, options, ui)))
    return { ...result, outcome: "dry run" };
  await applySteps(hypervisor.host, steps, progress);
  return {
    ...result,
    outcome: "created",
    nodes: result.nodes.map((node) => {
      const [address] = identities.get(node.name)?.addresses ?? [];
      return address === undefined ? node : { ...node, address };
    }),
  };
}

/** Each step works on all VMs that are at its stage. */
function createSteps(
  hypervisor: TestbedHost,
  plan: CreatePlan,
  options: CreateRequest,
  open: readonly NodePlan[],
  key: string,
  identities: Map<string, Identity>,
): Step[] {
  const at = (stage: Mark["stage"]) => vmsAt(hypervisor, open, stage);
  const names = open.map(({ name, vmid }) => `${name} (VM ${vmid})`).join(", ");
  const how =
    plan.source.kind === "image"
      ? `import ${plan.source.file}`
      : `${plan.source.kind} of VM ${plan.source.template}`;
  return [
    {
      name: "VMs",
      title: `${how}: ${names}`,
      why: "each is marked as part of the testbed, and tailmox changes only marked VMs",
      usually:
        plan.source.kind === "linked clone" ? "usually a few seconds each" : "depends on the disk size",
      check: async () => (await unmade(hypervisor, open)).length === 0,
      do: async (_host, onProgress) => {
        const left = await unmade(hypervisor, open);
        // The VMs are created in turn, because clones of one template wait for each other anyway, and full clones share
        // a disk.
        for (const node of left) await makeVm(hypervisor, plan, options, node, onProgress);
        return `${left.length} created`;
      },
    },
    {
      name: "first boot",
      title: "start the VMs and wait until their guest agent or SSH responds",
      usually: "usually 30-90 s",
      check: async () => (await at("made")).length === 0,
      do: async () => {
        const guests = await concurrently(await at("made"), (vm) => bootVm(hypervisor, vm, options.bootMs));
        return `${guests.length} responding (${[...new Set(guests.map(({ by }) => by))].join(", ")})`;
      },
    },
    {
      name: "identities",
      title:
        "give each VM its own hostname, machine ID, SSH host keys and /etc/pve; remove the template's Tailscale login",
      why: "clones that share any of these cannot form a cluster",
      usually: "usually 20-60 s",
      check: async () => (await at("made")).length === 0,
      do: async () => {
        const vms = await at("made");
        await concurrently(vms, async (vm) => {
          const { inside } = await awaitGuest(hypervisor, vm, options.bootMs);
          await giveIdentity(inside, vm.name, key, options.bootMs);
          await updateMark(hypervisor, vm, (mark) => ({ ...mark, stage: "named" }));
        });
        return vms.map(({ name }) => name).join(", ");
      },
    },
    {
      name: "snapshot",
      title: `shut the VMs down, take the snapshot "${options.snapshot}", then start and verify them`,
      why: "tailmox testbed revert discards all later changes",
      usually: "usually 1-3 min",
      check: async () => (await at("named")).length === 0,
      do: async () => {
        const vms = await at("named");
        await concurrently(vms, (vm) => snapshotStopped(hypervisor, vm, options));
        for (const [name, own] of await verifyIdentities(hypervisor, vms, options.bootMs))
          identities.set(name, own);
        await concurrently(vms, (vm) => updateMark(hypervisor, vm, (mark) => ({ ...mark, stage: "ready" })));
        return `${vms.length} ready`;
      },
    },
  ];
}

async function unmade(hypervisor: TestbedHost, nodes: readonly NodePlan[]): Promise<NodePlan[]> {
  const found = await Promise.all(nodes.map((node) => findVm(hypervisor, node)));
  return nodes.filter((_, index) => (found[index]?.mark.stage ?? "making") === "making");
}

async function vmsAt(
  hypervisor: TestbedHost,
  nodes: readonly NodePlan[],
  stage: Mark["stage"],
): Promise<TestVm[]> {
  const found = await Promise.all(nodes.map((node) => findVm(hypervisor, node)));
  return found.flatMap((vm) => (vm?.mark.stage === stage ? [vm] : []));
}

/** The VM is shut down first, which makes its snapshot consistent and small. */
async function snapshotStopped(
  hypervisor: TestbedHost,
  vm: TestVm,
  { snapshot }: CreateRequest,
): Promise<void> {
  await stopVm(hypervisor, vm);
  await takeSnapshot(hypervisor, vm, snapshot, undefined);
  await updateMark(hypervisor, vm, (mark) => ({ ...mark, snapshot }));
  await startVm(hypervisor, vm);
}

/** Throws E_TESTBED_IDENTITY unless each VM is a distinct Proxmox host that is in no cluster. */
async function verifyIdentities(
  hypervisor: TestbedHost,
  vms: readonly TestVm[],
  bootMs: number,
): Promise<Map<string, Identity>> {
  const found = await concurrently(vms, async (vm) => {
    const { inside } = await awaitGuest(hypervisor, vm, bootMs);
    // Proxmox's services start later than the guest agent.
    const membership = await poll(bootMs, 2_000, async () => {
      await readLocalNode(inside);
      return readMembership(inside).catch(() => undefined);
    });
    if (membership?.kind !== "standalone")
      throw notHosts([`${vm.name} ${membership ? "is not standalone" : "has no /etc/pve"}`]);
    return [vm.name, await readIdentity(inside)] as const;
  });
  const identities = new Map(found);
  const shared = sharedIdentities(identities);
  if (shared.length > 0) throw notHosts(shared);
  return identities;
}

function notHosts(problems: readonly string[]): UserError {
  return new UserError(
    "E_TESTBED_IDENTITY",
    `the VMs are not separate Proxmox hosts: ${problems.join("; ")}`,
    {
      likely: "the template has a static IP address, belongs to a cluster, or resets its hostname at boot",
      fix: "create a new template (see tailmox help testbed-template); then delete these VMs with tailmox testbed destroy, and create them again",
    },
  );
}

/** Authorizes each host's root key on all the others, as `up` does when it joins over SSH. */
export async function trustEachOther(hosts: readonly Host[]): Promise<void> {
  const keys = await Promise.all(hosts.map(ownKey));
  const known = keys.flatMap((key) => (key === undefined ? [] : [key]));
  await Promise.all(
    hosts.map((host) => {
      const change = {
        what: `authorize the other test VMs' root keys on ${host.name}`,
        undo: "tailmox testbed revert (discards all changes in the test VMs)",
      };
      return host.change(change, async (writer) => {
        for (const key of known) await authorizeKey(writer, key);
      });
    }),
  );
}

async function ownKey(host: Host): Promise<string | undefined> {
  const present = await publicRootKey(host);
  if (present !== undefined) return present;
  const path = "/root/.ssh/id_ed25519";
  return host.change(
    { what: `create an SSH key for root on ${host.name}`, undo: `rm ${path}` },
    async (writer) => {
      await writer.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], { timeoutMs: 20_000 });
      return (await writer.text(`${path}.pub`))?.trim();
    },
  );
}
