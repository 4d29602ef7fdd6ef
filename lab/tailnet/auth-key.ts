import type { LabPlan } from "../plan.ts";
import { createHeadscaleKey } from "./headscale.ts";
import { createHostedKey } from "./hosted.ts";
import { tailnetKind } from "./login-server.ts";
import type { AuthKeyOptions } from "./types.ts";

/** Makes a key for `tailscale up --auth-key`, valid for a day. Write it to a file of mode 0600, never to argv. */
export async function createAuthKey(plan: LabPlan, options: AuthKeyOptions = {}): Promise<string> {
  const complete = { tags: ["tag:tailmox"], reusable: true, ephemeral: false, expired: false, ...options };
  return tailnetKind(plan) === "headscale"
    ? createHeadscaleKey(plan, complete)
    : createHostedKey(plan, complete);
}
