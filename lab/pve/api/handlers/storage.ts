import type { PveNode } from "../../node/pve-node.ts";
import { contentOf, isHere, mustFindStorage, readStorages, spaceOf } from "../../storage/storages.ts";
import type { StorageEntry } from "../../storage/volume-files.ts";
import { listVolumes } from "../../storage/volume-files.ts";
import { volidOf } from "../../storage/volumes.ts";
import type { Call, Handlers } from "../call.ts";

export const storageHandlers: Handlers = {
  "GET /storage": async ({ node, params }) =>
    (await readStorages(node)).filter((entry) => params.type === undefined || entry.type === params.type),
  "GET /nodes/{node}/storage": async ({ node, params }) => {
    const content = String(params.content ?? "")
      .split(",")
      .filter(Boolean);
    const wanted = (await readStorages(node))
      .filter((entry) => params.storage === undefined || entry.storage === params.storage)
      .filter((entry) => !params.enabled || isEnabled(node, entry))
      .filter((entry) => content.length === 0 || content.some((each) => contentOf(entry).includes(each)));
    return await Promise.all(wanted.map((entry) => withSpace(node, entry)));
  },
  "GET /nodes/{node}/storage/{storage}/content": volumesOf,
};

async function volumesOf({ node, params }: Call): Promise<unknown> {
  const entry = await mustFindStorage(node, String(params.storage));
  if (params.content !== undefined && params.content !== "images") return [];
  return (await listVolumes(node, entry.storage))
    .filter((volume) => params.vmid === undefined || volume.vmid === params.vmid)
    .map((volume) => ({
      volid: volidOf(entry, volume),
      content: "images",
      format: volume.format,
      size: volume.size,
      used: volume.used,
      vmid: volume.vmid,
      ctime: volume.ctime,
      ...(volume.base !== undefined && { parent: volume.base }),
    }));
}

async function withSpace(node: PveNode, entry: StorageEntry): Promise<Record<string, string | number>> {
  const enabled = isEnabled(node, entry);
  const space = enabled ? await spaceOf(node, entry) : undefined;
  return {
    storage: entry.storage,
    type: entry.type,
    content: contentOf(entry).join(","),
    enabled: enabled ? 1 : 0,
    active: space ? 1 : 0,
    shared: entry.shared === "1" ? 1 : 0,
    ...(space && { ...space, used_fraction: space.total > 0 ? space.used / space.total : 0 }),
  };
}

/** One that other nodes alone have is listed, too, as disabled. */
function isEnabled(node: PveNode, entry: StorageEntry): boolean {
  return entry.disable !== "1" && isHere(node, entry);
}
