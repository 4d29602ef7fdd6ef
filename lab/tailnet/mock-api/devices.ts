import { z } from "zod";
import { refuseTags } from "./policy.ts";
import { refuse } from "./refuse.ts";
import type { Asked, TailnetState } from "./state.ts";

/** Devices: all in one answer, deleted one by one (docs/dev/facts/tailscale.md#control-api). */
export function answerDevices(asked: Asked, state: TailnetState): Response | undefined {
  const { method, path } = asked;
  if (path === "/devices" && method === "GET") {
    return asked.need("devices:core:read") ?? Response.json({ devices: state.devices });
  }
  const [, id, part] = /^\/device\/([^/]+)(?:\/(tags|key))?$/.exec(path) ?? [];
  const device = state.devices.find(({ nodeId }) => nodeId === id);
  const denied = asked.need(method === "GET" ? "devices:core:read" : "devices:core");
  if (denied || !device) return denied;
  if (part) {
    if (method !== "POST") return undefined;
    const change = (part === "tags" ? tagsJson : keyJson).safeParse(JSON.parse(asked.body)).data;
    if (!change) return refuse(400, "invalid request body");
    const refusal = "tags" in change ? refuseTags(change.tags, asked, state.policy) : undefined;
    // A tag that is assigned after the login does not end the key's expiry.
    if (!refusal) Object.assign(device, change);
    return refusal ?? new Response("");
  }
  if (method === "GET") return Response.json(device);
  if (method !== "DELETE") return undefined;
  if (device.isExternal) return refuse(501, "cannot delete a shared device");
  state.devices = state.devices.filter((each) => each !== device);
  return new Response("");
}

const tagsJson = z.strictObject({ tags: z.array(z.string()) });
const keyJson = z.strictObject({ keyExpiryDisabled: z.boolean() });
