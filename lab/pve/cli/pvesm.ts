import { z } from "zod";
import { execute, mustFindMethod } from "../api/execute.ts";
import { findMethod } from "../api/schema.ts";
import { textOf } from "../errors.ts";
import { openNode } from "../node/pve-node.ts";
import type { ParamSchemas } from "../params/schema.ts";
import type { Params } from "../params/verify.ts";
import { addStorage } from "../storage/storages.ts";
import { freeVolume } from "../storage/volumes.ts";
import { openUp } from "./open-up.ts";
import { type Command, runCommand } from "./program.ts";
import { complain, say } from "./say.ts";

/** The storage manager (docs/dev/facts/proxmox.md#virtual-machines). */
export async function pvesmMain(argv: readonly string[]): Promise<number> {
  const content = "/nodes/x/storage/x/content";
  return await runCommand(
    "pvesm",
    {
      status: { args: [], params: paramsOf("/nodes/x/storage"), run: status },
      list: { args: ["storage"], params: paramsOf(content), run: list },
      free: { args: ["volume"], params: { volume: { type: "string" } }, run: free },
      add: {
        args: ["type", "storage"],
        params: findMethod("POST", "/storage")?.parameters ?? {},
        run: async (params) => {
          await addStorage(await openUp(), params);
          return 0;
        },
      },
    } satisfies Record<string, Command>,
    argv,
  );
}

/** The real command does not report the failure of its task in its exit status. */
async function free({ volume }: Params): Promise<number> {
  await freeVolume(await openUp(), String(volume)).then(
    () => say(`Removed volume '${volume}'`),
    (error: unknown) => complain(textOf(error)),
  );
  return 0;
}

const statuses = z.array(
  z.object({
    storage: z.string(),
    type: z.string(),
    active: z.number(),
    enabled: z.number(),
    total: z.number().default(0),
    used: z.number().default(0),
    avail: z.number().default(0),
  }),
);

/** Columns of the newer releases, in KiB; the older ones say the same without the unit. */
async function status(params: Params): Promise<number> {
  const rows = statuses.parse(await callApi("/storage", params));
  const width = Math.max(4, ...rows.map(({ storage }) => storage.length)) + 1;
  const unit = (await openNode()).release.name === "pve8" ? "" : " (KiB)";
  const line = (cells: readonly string[]) =>
    say(
      [
        (cells[0] ?? "").padEnd(width),
        ...cells.slice(1).map((cell, i) => cell.padStart([10, 10, 15, 15, 15, 8][i] ?? 0)),
      ].join(" "),
    );
  line(["Name", "Type", "Status", `Total${unit}`, `Used${unit}`, `Available${unit}`, "%"]);
  for (const row of rows.sort((a, b) => (a.storage < b.storage ? -1 : 1))) {
    const { storage, type, active, enabled, total, used, avail } = row;
    const share = total > 0 ? (used * 100) / total : 0;
    line([
      ...[storage, type, enabled ? (active ? "active" : "inactive") : "disabled"],
      ...[total, used, avail].map((bytes) => `${Math.floor(bytes / 1024)}`),
      enabled ? `${share.toFixed(2).padStart(7)}%` : "N/A",
    ]);
  }
  return 0;
}

const volumes = z.array(
  z.object({
    volid: z.string(),
    format: z.string(),
    content: z.string(),
    size: z.number(),
    vmid: z.number().optional(),
  }),
);

async function list(params: Params): Promise<number> {
  const rows = volumes.parse(await callApi(`/storage/${params.storage}/content`, params));
  const width = Math.max(0, ...rows.map(({ volid }) => volid.length));
  const digits = Math.max(1, ...rows.map(({ size }) => `${size}`.length));
  const line = (volid: string, format: string, type: string, size: string, vmid: string) =>
    say(`${volid.padEnd(width)} ${format.padEnd(7)} ${type.padEnd(9)} ${size.padStart(digits)} ${vmid}`);
  line("Volid", "Format", "Type", "Size", "VMID");
  for (const { volid, format, content, size, vmid } of rows) {
    line(volid, format, content, `${size}`, `${vmid ?? ""}`);
  }
  return 0;
}

async function callApi(path: string, params: Params): Promise<unknown> {
  const node = await openUp();
  const method = mustFindMethod("GET", `/nodes/${node.name}${path}`);
  const given = Object.entries(params).filter(([name]) => !(name in method.pathParams));
  return await execute(node, method, { given: Object.fromEntries(given) });
}

function paramsOf(path: string): ParamSchemas {
  const { node: _node, ...own } = findMethod("GET", path)?.parameters ?? {};
  return own;
}
