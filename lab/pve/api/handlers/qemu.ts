import { z } from "zod";
import { PveError } from "../../errors.ts";
import { cloneVm, planClone } from "../../guests/clone.ts";
import { createVm, reserveVm } from "../../guests/create.ts";
import { assertMayGo, destroyVm } from "../../guests/destroy.ts";
import { drivesOf } from "../../guests/drives.ts";
import { assertNotPaused, resumeVm, shutdownVm, startVm, stopVm, suspendVm } from "../../guests/power.ts";
import { rollbackVm } from "../../guests/rollback.ts";
import { setVm } from "../../guests/set.ts";
import { diskWrites, vmStatus, vmStatuses } from "../../guests/status.ts";
import { assertMayBeTemplate, templateVm } from "../../guests/template.ts";
import { loadVm, vmDigest } from "../../guests/vm-files.ts";
import { deleteSnapshot, mustFindSnapshot, snapshotVm } from "../../guests/vm-snapshots.ts";
import type { PveNode } from "../../node/pve-node.ts";
import type { Params } from "../../params/verify.ts";
import { hasFeature } from "../../storage/snapshots.ts";
import type { TaskOutput } from "../../tasks/task.ts";
import type { Call, Handler, Handlers } from "../call.ts";
import { findMethod } from "../schema.ts";

const VM = "/nodes/{node}/qemu/{vmid}";

/** Numbers for what is a number or a switch, as the real API gives it. */
function withNumbers(values: Readonly<Record<string, string>>): Record<string, string | number> {
  const known = findMethod("PUT", "/nodes/x/qemu/100/config")?.parameters ?? {};
  return Object.fromEntries(
    Object.entries(values).map(([key, value]) => {
      const isNumber = ["boolean", "integer"].includes(String(known[key]?.type));
      return [key, isNumber ? Number(value) : value];
    }),
  );
}

/** VMs of this node: what they are, and their tasks. */
export const qemuHandlers: Handlers = {
  "GET /nodes/{node}/qemu": async ({ node }) =>
    (await vmStatuses(node)).map(({ qmpstatus: _detail, ...shown }) => shown),
  "POST /nodes/{node}/qemu": create,
  [`DELETE ${VM}`]: async (call) => {
    await assertMayGo(call.node, call.params);
    return await task("qmdestroy", destroyVm)(call);
  },
  [`POST ${VM}/clone`]: async (call) => {
    await planClone(call.node, call.params);
    return await task("qmclone", cloneVm)(call);
  },
  [`POST ${VM}/template`]: async (call) => {
    await assertMayBeTemplate(call.node, vmidOf(call));
    return await task("qmtemplate", templateVm)(call);
  },
  [`GET ${VM}/config`]: async ({ node, params }) => {
    const vmid = Number(params.vmid);
    const config = await loadVm(node, vmid);
    const section =
      params.snapshot === undefined ? config.current : mustFindSnapshot(config, String(params.snapshot));
    const pending = params.current || params.snapshot !== undefined ? {} : config.pending;
    const { delete: _removed, ...values } = { ...section, ...pending };
    return { ...withNumbers(values), digest: await vmDigest(node, vmid) };
  },
  [`PUT ${VM}/config`]: async (call) => {
    await setVm(call.node, call.params, call.output);
    return null;
  },
  [`GET ${VM}/feature`]: feature,
  [`GET ${VM}/status/current`]: async ({ node, params }) => ({
    ...(await vmStatus(node, Number(params.vmid))),
    ...(await diskWrites(node, Number(params.vmid))),
    ha: { managed: 0 },
  }),
  [`POST ${VM}/status/start`]: task("qmstart", startVm),
  [`POST ${VM}/status/stop`]: task("qmstop", stopVm),
  [`POST ${VM}/status/shutdown`]: async (call) => {
    await assertNotPaused(call.node, call.params);
    return await task("qmshutdown", shutdownVm)(call);
  },
  [`POST ${VM}/status/suspend`]: task("qmsuspend", suspendVm),
  [`POST ${VM}/status/resume`]: task("qmresume", resumeVm),
  [`GET ${VM}/snapshot`]: snapshotList,
  [`POST ${VM}/snapshot`]: async (call) => {
    if (call.params.snapname === "current") {
      throw new PveError("unable to use snapshot name 'current' (reserved name)");
    }
    return await task("qmsnapshot", snapshotVm)(call);
  },
  [`DELETE ${VM}/snapshot/{snapname}`]: task("qmdelsnapshot", deleteSnapshot),
  [`POST ${VM}/snapshot/{snapname}/rollback`]: task("qmrollback", rollbackVm),
};

async function create(call: Call): Promise<unknown> {
  if (call.params.archive !== undefined) throw new PveError("restoring is not played here", { status: 501 });
  await reserveVm(call.node, call.params);
  return await task("qmcreate", createVm)(call);
}

/** Whether every disk of a VM can do something; local storages are on this node alone. */
async function feature({ node, params }: Call): Promise<unknown> {
  const { current } = await loadVm(node, Number(params.vmid));
  const asked = z.enum(["snapshot", "clone", "copy"]).parse(params.feature);
  const snapshot = params.snapname === undefined ? undefined : String(params.snapname);
  const answers = await Promise.all(
    drivesOf(current).map(([, { file }]) => hasFeature(node, asked, file, snapshot)),
  );
  return { hasFeature: answers.every(Boolean) ? 1 : 0, nodes: [node.name] };
}

/** Snapshots by name, and `current` as the last one. */
async function snapshotList({ node, params }: Call): Promise<unknown> {
  const vmid = Number(params.vmid);
  const { current, snapshots } = await loadVm(node, vmid);
  const { status } = await vmStatus(node, vmid);
  return [
    ...Object.entries(snapshots).map(
      ([name, { snaptime, vmstate, description = "", parent, snapstate }]) => ({
        name,
        snaptime: Number(snaptime ?? 0),
        vmstate: vmstate === undefined ? 0 : 1,
        description,
        ...(parent !== undefined && { parent }),
        ...(snapstate !== undefined && { snapstate }),
      }),
    ),
    {
      name: "current",
      digest: await vmDigest(node, vmid),
      running: status === "running" ? 1 : 0,
      description: "You are here!",
      ...(current.parent !== undefined && { parent: current.parent }),
    },
  ];
}

/** A task on a VM; that there is such a VM is looked at by the task. */
function task(type: string, work: (...of: [PveNode, Params, TaskOutput]) => Promise<void>): Handler {
  return ({ node, params, startTask }) =>
    startTask(type, String(params.vmid), (output) => work(node, params, output));
}

function vmidOf({ params }: Call): number {
  return Number(params.vmid);
}
