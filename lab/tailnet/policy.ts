import type { LabPlan } from "../plan.ts";
import { headscalePolicy, setHeadscalePolicy } from "./headscale.ts";
import { hostedPolicy, setHostedPolicy } from "./hosted.ts";
import { tailnetKind } from "./login-server.ts";

/** Replaces the tailnet's policy by this HuJSON text. */
export async function setPolicy(plan: LabPlan, text: string): Promise<void> {
  await (tailnetKind(plan) === "headscale" ? setHeadscalePolicy : setHostedPolicy)(plan, text);
}

/** The tailnet's policy, as HuJSON text with its comments. */
export async function readPolicy(plan: LabPlan): Promise<string> {
  return (tailnetKind(plan) === "headscale" ? headscalePolicy : hostedPolicy)(plan);
}
