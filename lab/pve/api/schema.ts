import { z } from "zod";
import published from "../../../test/data/pve-api-9.1.json" with { type: "text" };
import { type ParamSchemas, paramSchema } from "../params/schema.ts";

const method = z.object({
  proxyto: z.string().optional(),
  parameters: z.object({ properties: z.record(z.string(), paramSchema).default({}) }).optional(),
});

/** What the official schema says of one method of one path. */
export interface ApiMethod {
  readonly verb: string;
  /** As in the schema, with `{node}` and the like. */
  readonly path: string;
  readonly pathParams: Readonly<Record<string, string>>;
  /** The call belongs to the node of its `{node}` (or other named) parameter. */
  readonly proxyTo: string | undefined;
  readonly parameters: ParamSchemas;
}

/** Finds a call in Proxmox's published API schema; undefined when there is no such path or method. */
export function findMethod(verb: string, path: string): ApiMethod | undefined {
  const parts = path.split("/").filter((part) => part !== "");
  const template = templatesFor(parts).find((each) => schema()[each]?.[verb] !== undefined);
  if (template === undefined) return undefined;
  const found = method.parse(schema()[template]?.[verb]);
  return {
    verb,
    path: template,
    pathParams: paramsOf(template, parts),
    proxyTo: found.proxyto,
    parameters: { ...found.parameters?.properties, ...LATER_PARAMETERS[`${verb} ${template}`] },
  };
}

/** Parameters that came after the schema was published (docs/dev/facts/proxmox.md#versions: pve-cluster 9.1.0). */
const LATER_PARAMETERS: Readonly<Record<string, ParamSchemas>> = {
  "POST /cluster/config": { "token-coefficient": { type: "integer", minimum: 0, optional: true } },
};

/**
 * Calls that the excerpt of the schema lacks (docs/dev/facts/proxmox.md#virtual-machines has them), from the public source
 * of qemu-server and pve-manager.
 */
const UNLISTED = {
  "/nodes/{node}/qemu/{vmid}": {
    DELETE: vmMethod({
      skiplock: { type: "boolean", optional: 1 },
      purge: { type: "boolean", optional: 1 },
      "destroy-unreferenced-disks": { type: "boolean", optional: 1 },
    }),
  },
  "/nodes/{node}/apt/repositories": { GET: nodeMethod() },
  "/nodes/{node}/subscription": { GET: nodeMethod() },
  // The options of these two are not played.
  "/nodes/{node}/startall": { POST: nodeMethod() },
  "/nodes/{node}/stopall": { POST: nodeMethod() },
  "/nodes/{node}/qemu/{vmid}/feature": {
    GET: vmMethod({
      feature: { type: "string", enum: ["snapshot", "clone", "copy"] },
      snapname: { type: "string", format: "pve-configid", maxLength: 40, optional: 1 },
    }),
  },
};

function vmMethod(own: object): object {
  return nodeMethod({
    vmid: { type: "integer", format: "pve-vmid", minimum: 100, maximum: 999_999_999 },
    ...own,
  });
}

function nodeMethod(own: object = {}): object {
  const properties = { node: { type: "string", format: "pve-node" }, ...own };
  return { proxyto: "node", parameters: { properties } };
}

type Schema = Readonly<Record<string, Readonly<Record<string, unknown>>>>;
let parsed: Schema | undefined;

/** Read when first needed: most programs of this executable never do. */
function schema(): Schema {
  if (parsed) return parsed;
  const listed = z.record(z.string(), z.record(z.string(), z.unknown())).parse(JSON.parse(String(published)));
  parsed = { ...listed, ...UNLISTED };
  return parsed;
}

/** Fixed names before parameters: `/nodes/{node}/tasks` before `/nodes/{node}/{x}`. */
function templatesFor(parts: readonly string[]): string[] {
  return Object.keys(schema())
    .filter((template) => {
      const names = template.split("/").filter((name) => name !== "");
      return (
        names.length === parts.length && names.every((name, i) => name.startsWith("{") || name === parts[i])
      );
    })
    .sort((a, b) => a.split("{").length - b.split("{").length);
}

function paramsOf(template: string, parts: readonly string[]): Record<string, string> {
  const names = template.split("/").filter((name) => name !== "");
  return Object.fromEntries(
    names.flatMap((name, i) => (name.startsWith("{") ? [[name.slice(1, -1), parts[i] ?? ""]] : [])),
  );
}
