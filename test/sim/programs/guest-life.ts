import { isSet, snapshotNames, volumeRole, volumesOf } from "../../../src/pve/guests/config.ts";
import { shareBlocks } from "../blocks.ts";
import { assertCopyFits, isOnThin, isSimulated, keyOf, openVolume } from "../storages.ts";
import { lvOn } from "../thin-pools.ts";
import { type Call, Exit, type Program, type SimNode } from "../world.ts";
import { allocated, COPY_MS, diskAt } from "./disks.ts";
import { editConfig, freeVolid, inTask, isContainer, parsedOn, slowStorages } from "./guest-tasks.ts";
import { assertUnlocked, configOn, disksOn, pausedGuests } from "./guests.ts";
import { applyPending } from "./pending.ts";
import { ignoreExit, JOBS, jobsOf, settingsOf } from "./replication.ts";
import { takeSnapshot } from "./zfs.ts";

/* Creating, cloning and deleting a guest, and making it a template (docs/dev/facts/proxmox.md#disks-templates-and-clones). */

const taskType = (node: SimNode, id: string, verb: string) => (isContainer(node, id) ? "vz" : "qm") + verb;

const attachedDisks = (node: SimNode, id: string) =>
  volumesOf(parsedOn(node, id)).filter(
    ({ role, isCdrom, storageId }) => role !== "unused" && !isCdrom && storageId,
  );

/** Takes the VMID with a configuration that has nothing but a lock. */
function reserve(node: SimNode, id: string, isCt: boolean, lock: string): void {
  if (node.db.guests.has(id)) throw new Exit(`VM ${id} already exists`, 255);
  node.write(`/etc/pve/nodes/${node.name}/${isCt ? "lxc" : "qemu-server"}/${id}.conf`, `lock: ${lock}\n`);
}

const newIdentity = (node: SimNode, id: string) =>
  isContainer(node, id) ? {} : { smbios1: `uuid=${node.world.nextSerial()}` };

function create(call: Call, id: string): Promise<string> {
  const { node, args } = call;
  const given = settingsOf(args);
  reserve(node, id, "rootfs" in given, "create");
  return inTask(call, taskType(node, id, "create"), id, async (storages) => {
    const settings: Record<string, string> = {};
    for (const [key, value] of Object.entries(given))
      if (value) settings[key] = volumeRole(key) ? await allocated(node, storages, id, value) : value;
    editConfig(node, id, { ...newIdentity(node, id), ...settings, lock: undefined });
  });
}

/** The task has the VMID of the source, and the new configuration gains its disks one by one. */
function clone(call: Call, id: string, copy: string): Promise<string> {
  const { node, args, sleep } = call;
  assertUnlocked(node, id);
  const [config, isCt] = [parsedOn(node, id), isContainer(node, id)];
  const isLinked = isSet(config, "template") && !args.includes("--full");
  if (isCt && node.running.has(id))
    throw new Exit("Full clone of a running container is only possible from a snapshot", 255);
  reserve(node, copy, isCt, isCt ? "create" : "clone");
  if (isCt) editConfig(node, id, { lock: "disk" });
  const copied = [...config.settings].filter(
    ([key]) => !volumeRole(key) && key !== "template" && key !== "parent",
  );
  const settings = { ...Object.fromEntries(copied), ...newIdentity(node, copy) };
  if (isCt) editConfig(node, copy, settings);
  return inTask(call, taskType(node, id, "clone"), id, async (storages) => {
    for (const { slot, volid, storageId = "" } of attachedDisks(node, id)) {
      const { data, snapshots } = openVolume(node, volid);
      const origin = isLinked ? snapshots.find(({ name }) => name === "__base__") : undefined;
      const free = freeVolid(node, storageId, copy);
      const made = origin ? `${volid}/${free.split(":")[1]}` : free;
      if (!isLinked) assertCopyFits(node, made, data);
      await storages.allocate(
        made,
        { data, snapshots: [], ...(origin && { origin }) },
        diskAt(node, id, slot).options,
      );
      if (isLinked && isOnThin(node, volid)) {
        const template = lvOn(node, keyOf(node, volid));
        Object.assign(shareBlocks(lvOn(node, keyOf(node, made)), template).lv, { origin: template });
      } else if (!origin) await sleep(COPY_MS);
      editConfig(node, copy, { ...settings, [slot]: made + diskAt(node, id, slot).options });
    }
    if (isCt) editConfig(node, id, { lock: undefined });
    editConfig(node, copy, { ...settings, lock: undefined });
  });
}

/** Neither kind is locked. A VM is marked first, whereas a container names its former volumes until the end. */
function template(call: Call, id: string): Promise<string> {
  const { node } = call;
  assertUnlocked(node, id);
  const [config, isCt] = [parsedOn(node, id), isContainer(node, id)];
  const kind = isCt ? "CT" : "VM";
  if (snapshotNames(config).length > 0)
    throw new Exit(`unable to create template, because ${kind} contains snapshots`, 255);
  if (isSet(config, "template")) throw new Exit("you can't convert a template to a template", 255);
  if (node.running.has(id))
    throw new Exit(`you can't convert a ${kind} to template if ${kind} is running`, 255);
  return inTask(call, taskType(node, id, "template"), id, async (storages) => {
    const changes: Record<string, string> = { template: "1" };
    for (const { slot, volid } of attachedDisks(node, id)) {
      if (!isCt) editConfig(node, id, changes);
      const base = volid.replace(/\bvm-/, "base-").replace(/\bsubvol-/, "basevol-");
      await storages.rename(volid, base);
      if (base.startsWith("local-zfs:")) takeSnapshot(node, `${keyOf(node, base)}@__base__`);
      if (isOnThin(node, base))
        Object.assign(lvOn(node, keyOf(node, base)).lv, {
          isReadOnly: true,
          skipsActivation: true,
          isActive: false,
        });
      changes[slot] = base + diskAt(node, id, slot).options;
    }
    editConfig(node, id, changes);
  });
}

function destroy(call: Call, id: string): Promise<string> {
  const { node, args } = call;
  assertUnlocked(node, id);
  const entries = new RegExp(`^\\w+: ${id}\\b.*\n(?:\t.*\n)*\n?`, "gm");
  const users = () => ["/etc/pve/ha/resources.cfg", JOBS].filter((file) => node.read(file)?.match(entries));
  if (users().length > 0 && !args.includes("--purge"))
    throw new Exit(
      users()[0] === JOBS
        ? `There is a replication job '${jobsOf(node.db, id)[0]?.id}' for guest '${id}' - Please remove that first.`
        : `unable to remove VM ${id} - used in HA resources and purge parameter not set.`,
      255,
    );
  if (node.running.has(id)) throw new Exit(`VM ${id} is running - destroy failed`, 255);
  const [{ path }, isCt] = [configOn(node, id), isContainer(node, id)];
  const isOwned = (volid: string) => isSimulated(node, volid) && volid.match(`:.*-${id}-[^/]+$`);
  return inTask(call, taskType(node, id, "destroy"), id, async (storages) => {
    for (const { volid } of volumesOf(parsedOn(node, id)).filter((one) => isOwned(one.volid))) {
      // Proxmox only warns about a VM's disk that it cannot remove (docs/dev/facts/zfs.md#deleting-a-guest).
      await (isCt ? storages.free(volid) : storages.free(volid).catch(ignoreExit));
    }
    if (slowStorages.has(node.world)) {
      node.write(path, "lock: destroyed\n");
      await call.sleep(3_000);
    }
    // The jobs go without their last run, which would have deleted the replicas.
    for (const file of args.includes("--purge") ? users() : [])
      node.write(file, node.read(file)?.replace(entries, ""));
    node.write(path, undefined);
  });
}

const lifeCommand: Program = (call) => {
  const [verb, id = "", copy = ""] = call.args;
  if (verb === "create") return create(call, id);
  if (verb === "clone") return clone(call, id, copy);
  if (verb === "template") return template(call, id);
  // The disks stay open, unless a reboot applies a pending change.
  if (verb === "reboot" || verb === "reset" || verb === "suspend" || verb === "resume")
    return inTask(call, taskType(call.node, id, verb === "suspend" ? "pause" : verb), id, async () => {
      if (call.args.length > 2) throw new Error(`the options of ${verb} are not simulated`);
      if (!call.node.running.has(id)) throw new Exit(`VM ${id} not running`, 255);
      call.node.remember(pausedGuests)[verb === "suspend" ? "add" : "delete"](id);
      if (verb !== "reboot") return;
      applyPending(call.node, id);
      call.node.running.set(id, disksOn(call.node, id));
    });
  return verb === "destroy" ? destroy(call, id) : undefined;
};

export const programs: Record<string, Program> = { qm: lifeCommand, pct: lifeCommand };
