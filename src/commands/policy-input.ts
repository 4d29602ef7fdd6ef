/** What the `tailnet policy` commands read: a policy, the nodes, and the features that the cluster uses. */

import type { Given } from "../cli/command.ts";
import { type featureFlags, featuresOf, guestAccessOf, USUAL_SERVICE } from "../cli/tailnet-flags.ts";
import { messageOf, UserError } from "../errors.ts";
import { readGiven } from "../host/given-file.ts";
import type { Reader } from "../host/host.ts";
import { parsePrefix } from "../ip.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";
import type { Device } from "../tailnet/policy/access.ts";
import type { Features } from "../tailnet/policy/needs.ts";
import { namesService, type Policy, readPolicy } from "../tailnet/policy/read-policy.ts";
import { type Dialect, parsePolicyText } from "../tailnet/policy/text.ts";

/** Where a command can look for signs that the owner uses the Service. */
interface Tailnet {
  readonly policy?: Policy;
  readonly plane?: ControlPlane | undefined;
  readonly note?: (message: string) => void;
}

/** Completes the flags with the guests' subnets, and with the Service if the tailnet uses it. */
export async function wantedFeatures(
  flags: Given<typeof featureFlags>,
  dialect: Dialect,
  here: Pick<Reader, "text">,
  tailnet: Tailnet = {},
): Promise<Features> {
  const features = { ...featuresOf(flags, dialect), guests: await guestAccessOf(flags, here) };
  const isUsed = mayUseService(flags, dialect) && (await usesService(tailnet));
  return isUsed ? { ...features, service: USUAL_SERVICE } : features;
}

/** Whether the flags leave open if there is a Service. */
export function mayUseService({ service, web }: Given<typeof featureFlags>, dialect: Dialect): boolean {
  return service === undefined && web && dialect === "hosted";
}

async function usesService({ policy, plane, note }: Tailnet): Promise<boolean> {
  if (!plane) return policy !== undefined && namesService(policy, USUAL_SERVICE);
  try {
    return (await plane.service(USUAL_SERVICE)) !== undefined;
  } catch (error) {
    // A credential for the policy may lack the scope for Services, and the cluster's rules do not depend on them.
    if (!(error instanceof UserError) || !["E_API_SCOPE", "E_API_ANSWER"].includes(error.code)) throw error;
    if (namesService(policy ?? (await savedPolicy(plane)), USUAL_SERVICE)) return true;
    note?.(`Services could not be read. If you use one, add --service ${USUAL_SERVICE}.`);
    return false;
  }
}

async function savedPolicy(plane: ControlPlane): Promise<Policy> {
  return readPolicy(parsePolicyText((await plane.policy()).text), plane.kind);
}

export async function fromTailnet(
  plane: ControlPlane,
  tag: string,
): Promise<{ policy: Policy; members: readonly Device[] }> {
  const policy = await savedPolicy(plane);
  // The nodes' addresses improve the report, but need another scope. Without it, the policy is checked on its own.
  const devices = await plane.devices().catch((error: unknown) => {
    if (error instanceof UserError && error.code === "E_API_SCOPE") return [];
    throw error;
  });
  const members = devices
    .filter(({ tags, authorized }) => tags.includes(tag) && authorized)
    .flatMap(({ name, addresses }) => {
      const address = addresses.find((each) => /^\d+\.\d+\.\d+\.\d+$/.test(each));
      return address === undefined ? [] : [deviceAt(name, address, tag)];
    });
  return { policy, members: members.length > 1 ? members : [] };
}

export function deviceAt(name: string, address: string, tag: string): Device {
  const prefix = parsePrefix(address);
  return { name, tags: [tag], ...(prefix && { address: prefix }) };
}

export async function readPolicyFile(path: string): Promise<string> {
  if (path === "-" && process.stdin.isTTY)
    console.error("Paste your tailnet's whole policy, then press Enter and Ctrl-D.");
  try {
    return await readGiven(path);
  } catch (cause) {
    throw new UserError("E_USAGE", `${path} could not be read`, {
      likely: messageOf(cause),
      fix: "name a file that contains the tailnet's policy, or use - for standard input",
      cause,
    });
  }
}
