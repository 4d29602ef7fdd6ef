import { expect, test } from "bun:test";
import { z } from "zod";
import { eventually, fingerprintOf, type TestHost } from "../hosts.ts";
import type { ClusterStory } from "./fixture.ts";

const ticket = z.object({
  data: z.object({ ticket: z.string(), CSRFPreventionToken: z.string(), NeedTFA: z.literal(1).optional() }),
});

/** What a joiner asks first. */
const VERSION = "/cluster/config/apiversion";

/** pveproxy of a standalone host: who gets in, and which certificate it presents. */
export function webServer({ pve1, pve2 }: ClusterStory): void {
  const logIn = (password: string) =>
    ask(pve1, "/access/ticket", "--data-urlencode", `password=${password}`, "--data", "username=root@pam");

  test("a right password gives a ticket at once, a wrong one 401 after 3 s; without a ticket nobody is answered", async () => {
    const wrong = await logIn("wrong");
    expect(wrong).toMatchObject({ status: 401, reason: "authentication failure" });
    expect(JSON.parse(wrong.body)).toEqual({ data: null, message: "authentication failure\n" });
    expect(wrong.durationMs).toBeGreaterThan(3_000);
    const { data } = ticket.parse(JSON.parse((await logIn(pve1.password)).body));
    const cookie = ["--cookie", `PVEAuthCookie=${encodeURIComponent(data.ticket)}`] as const;
    expect((await ask(pve1, VERSION, ...cookie)).body).toBe('{"data":1}');
    expect(await ask(pve1, VERSION)).toMatchObject({
      status: 401,
      reason: "No ticket",
      body: "",
    });
    const change = await ask(pve1, "/cluster/config/nodes/x", "--request", "POST", ...cookie);
    expect(change).toMatchObject({ status: 401, reason: "Permission denied - invalid csrf token" });
  });

  test("a second factor on root@pam is asked for by the web login, not by ssh", async () => {
    const totp = '{"users":{"root@pam":{"totp":[{"entry":"otpauth://totp/x?secret=AAAA"}]}}}';
    await pve1.sh(`echo '${totp}' > /etc/pve/priv/tfa.cfg`);
    const { data } = ticket.parse(JSON.parse((await logIn(pve1.password)).body));
    expect(data).toMatchObject({ NeedTFA: 1, ticket: expect.stringMatching(/^PVE:!tfa!/) });
    const cookie = `PVEAuthCookie=${encodeURIComponent(data.ticket)}`;
    expect(await ask(pve1, VERSION, "--cookie", cookie)).toMatchObject({ status: 401 });
    const joined = await pve2.run(
      ["pvecm", "add", pve1.address, "--fingerprint", await fingerprintOf(pve1)],
      {
        input: `${pve1.password}\n`,
      },
    );
    expect(joined).toMatchObject({
      exitCode: 0,
      stderr: "TFA-enabled login currently works only with a TTY.\n",
    });
    const ssh = await pve2.sh(
      `printf '#!/bin/sh\\necho ${pve1.password}\\n' > /run/askpass; chmod 700 /run/askpass
       SSH_ASKPASS=/run/askpass SSH_ASKPASS_REQUIRE=force ssh -o PreferredAuthentications=password \\
         -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null root@${pve1.address} hostname`,
    );
    expect(ssh).toMatchObject({ exitCode: 0, stdout: "pve1\n" });
    await pve1.sh("rm /etc/pve/priv/tfa.cfg");
  });

  test("after a reload old workers present the old certificate for some seconds beside the new one", async () => {
    const own = await fingerprintOf(pve1);
    await pve1.sh(
      "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=own -days 2 -keyout /root/k.pem -out /root/c.pem",
    );
    const set = await pve1.sh("pvenode cert set /root/c.pem /root/k.pem --restart 1 --output-format json");
    expect(set.stdout).toStartWith("Setting custom certificate files\nRestarting pveproxy\n");
    const { filename, fingerprint } = JSON.parse(set.stdout.trimEnd().split("\n").at(-1) ?? "");
    expect(filename).toBe("pveproxy-ssl.pem");
    const seen = async () => new Set([await fingerprintOf(pve1), await fingerprintOf(pve1)]);
    await eventually("both are seen", async () => ((await seen()).size === 2 ? true : undefined), 4_000);
    await eventually("the old workers are gone", async () => {
      const now = await seen();
      return now.size === 1 && now.has(fingerprint) ? true : undefined;
    });
    expect((await pve1.sh("pvenode cert set /root/c.pem /root/k.pem")).stderr).toContain(
      "Custom certificate file exists but force flag is not set.",
    );
    const foreign =
      "openssl genrsa 2048 > /root/other.pem; pvenode cert set /root/c.pem /root/other.pem --force 1";
    expect((await pve1.sh(foreign)).stderr).toContain(
      "Setting certificate files failed - key does not match the certificate (chain)",
    );
    await pve1.sh("pvenode cert delete --restart 1");
    await eventually("back to the own one", async () => {
      const now = await seen();
      return now.size === 1 && now.has(own) ? true : undefined;
    });
  });
}

/** Asks a host's API on the host itself; words of curl, passwords included: they are the lab's. */
async function ask(host: TestHost, path: string, ...words: string[]) {
  const url = `https://localhost:8006/api2/json${path}`;
  const { stdout, durationMs } = await host.run(["curl", "-sSik", "--max-time", "20", ...words, url]);
  const [head = "", ...rest] = stdout.split("\r\n\r\n");
  const [, status, reason] = /^HTTP\/1\.1 (\d+) ?(.*?)\r?$/m.exec(head) ?? [];
  return { status: Number(status), reason, body: rest.join("\r\n\r\n"), durationMs };
}
