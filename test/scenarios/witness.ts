import { writeHostFile } from "../../lab/machines/files.ts";
import { createAuthKey } from "../../lab/tailnet/auth-key.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { setPolicy } from "../../lab/tailnet/policy.ts";
import { DEFAULT_POLICY, HEADSCALE_USER } from "../../lab/tailnet/policy-text.ts";
import type { Fixture } from "./fixture.ts";

/** Under a tag of its own, with root's keys of both members, and a name in their ssh configuration. */
export async function logInWitness(fixture: Fixture): Promise<void> {
  await allowVotes(fixture);
  await allowSsh(fixture, await logIn(fixture, "witness", "tag:vote"));
}

/** Lets root on both nodes log in to the witness at this address, also by its name. */
export async function allowSsh(fixture: Fixture, address: string): Promise<void> {
  for (const host of ["pve1", "pve2"]) {
    const ownKey = (await fixture.sh(host, "cat /root/.ssh/id_rsa.pub")).trim();
    await fixture.sh("witness", `mkdir -p /root/.ssh; echo '${ownKey}' >> /root/.ssh/authorized_keys`);
    await fixture.sh(host, `printf 'Host witness\\n  HostName ${address}\\n' >> /root/.ssh/config`);
    // The members hear of a new device a moment after its login.
    await fixture.sh(
      host,
      "until ssh -o StrictHostKeyChecking=accept-new root@witness true; do sleep 1; done",
      60_000,
    );
  }
}

/** Gives its address. */
export async function logIn({ plan, host, sh }: Fixture, name: string, tag: string): Promise<string> {
  const key = await createAuthKey(plan, { tags: [tag] });
  await writeHostFile(plan, host(name), "/root/tailnet.key", `${key}\n`, 0o600);
  const login = `tailscale up --login-server ${loginServer(plan)} --auth-key file:/root/tailnet.key`;
  return (await sh(name, `${login}; tailscale ip -4`)).trim();
}

/** What the members may reach of it, besides ssh. */
export async function allowVotes({ plan }: Fixture, ...ports: readonly string[]): Promise<void> {
  const ip = JSON.stringify(["tcp:22", ...ports]);
  const grant = `{ "src": ["tag:tailmox"], "dst": ["tag:vote"], "ip": ${ip} },`;
  const text = DEFAULT_POLICY.replace('"grants": [', `"grants": [\n    ${grant}`);
  await setPolicy(plan, text.replace('"tagOwners": {', `"tagOwners": { "tag:vote": ["${HEADSCALE_USER}@"],`));
}
