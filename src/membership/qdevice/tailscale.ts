/** Brings a plain Debian machine into the tailnet, so that it can become the QDevice host. */

import { inProvidersNat } from "../../cluster/underlay.ts";
import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { readNetwork } from "../../host/network.ts";
import { packageSteps } from "../../host/packages.ts";
import { quote } from "../../host/ssh.ts";
import type { Step } from "../../host/step.ts";
import { unix } from "../../host/unix-text.ts";
import { expiryAdvice } from "../../tailnet/cli/fit.ts";
import { DISTRIBUTIONS } from "../../tailnet/cli/login.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { type LoginSpec, logInOtherHost, loginFlags } from "../steps/log-in.ts";
import { installTailscale } from "../steps/tailscale.ts";

export const QDEVICE_TAG = "tag:qdevice";

/**
 * Returns undefined for a host that has a login already. Its owner has chosen those settings, and reconnecting with them
 * could cut the SSH session. The key is asked for only when the login runs. Throws E_VOTE_HOST.
 */
export async function planQdeviceTailscale(
  there: Host,
  spec: Omit<LoginSpec, "tag" | "authKey">,
  createKey: (() => Promise<string>) | undefined,
): Promise<Step[] | undefined> {
  const facts = await readTailnet(there);
  const isLoggedOut = facts.kind === "answers" && facts.status.state === "NeedsLogin";
  if (facts.kind !== "not installed" && !isLoggedOut) return undefined;
  await assertStaysReachable(there, spec.loginServer);
  const login = (authKey: string | undefined) => logInOtherHost({ ...spec, tag: QDEVICE_TAG, authKey });
  const logIn: Step = {
    ...login(createKey && ""),
    do: async (host, onProgress) => login(await createKey?.()).do(host, onProgress),
  };
  if (isLoggedOut) return [logIn];
  const { codename, distribution } = await readRelease(there);
  // A cloud image has no package lists, and the installation of Tailscale updates only its own.
  const needed = await packageSteps(new Map([[there, ["ca-certificates", "iptables"]]]), "E_VOTE");
  return [...needed, installTailscale(codename, distribution), logIn];
}

/** The warning for a QDevice host that the nodes reach through the tailnet, if its key expires. */
export async function expiryWarnings(there: Reader, address: string): Promise<string[]> {
  const facts = await readTailnet(there);
  if (facts.kind !== "answers") return [];
  const { self } = facts.status;
  if (self.keyExpiry === undefined || self.address !== address) return [];
  return [
    `!! The Tailscale key of ${self.name} expires on ${self.keyExpiry.slice(0, 10)}, and its vote ends then. To prevent that, ${expiryAdvice(self, facts.prefs.loginServer)}.`,
  ];
}

async function readRelease(host: Reader) {
  const text = (await host.text("/etc/os-release")) ?? "";
  const field = (name: string) => unix(new RegExp(`^${name}="?([a-z]+)"?$`, "m")).exec(text)?.[1];
  const [distribution, codename] = [
    DISTRIBUTIONS.find((id) => id === field("ID")),
    field("VERSION_CODENAME"),
  ];
  if (distribution && codename) return { distribution, codename };
  throw new UserError("E_VOTE_HOST", `tailmox cannot install Tailscale on ${host.name}`, {
    likely: "it does not run Debian, Ubuntu or Raspberry Pi OS",
    fix: `use another host. If it has apt, you can also install Tailscale there yourself, and run the same command again`,
  });
}

/** Source: docs/dev/facts/tailscale.md#packet-filter. */
async function assertStaysReachable(host: Reader, loginServer: string | undefined): Promise<void> {
  const affected = inProvidersNat({ ...(await readNetwork(host)), ownTailnet: [] });
  if (affected.length === 0) return;
  const flags = [
    ...loginFlags({ loginServer, tag: QDEVICE_TAG }, { askForTag: true }),
    "--netfilter-mode=off",
  ];
  throw new UserError("E_VOTE_HOST", `Tailscale would cut ${host.name} off from its own network`, {
    likely: `${affected.join("; ")}, and Tailscale drops packets from 100.64.0.0/10 that do not come through its tunnel`,
    fix: `install Tailscale on ${host.name} yourself, log in with tailscale up ${flags.map(quote).join(" ")}, and run the same command again`,
  });
}
