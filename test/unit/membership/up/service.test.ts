import { describe, expect, test } from "bun:test";
import { UserError } from "../../../../src/errors.ts";
import { closedGate, openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { offerService } from "../../../../src/membership/steps/offer-service.ts";
import { assertServiceCan, showService } from "../../../../src/membership/up/service.ts";
import { WEB_TARGET } from "../../../../src/tailnet/cli/serve.ts";
import { parseStatus } from "../../../../src/tailnet/cli/tailnet.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";
import { OPTIONS, silentProgress } from "./options.ts";

const status = (more: object = {}, version = "1.102.3") =>
  JSON.stringify({
    Version: version,
    BackendState: "Running",
    Self: { DNSName: "pve1.tail1.ts.net.", TailscaleIPs: ["100.64.0.1"], CapMap: { https: null, ...more } },
    CertDomains: ["pve1.tail1.ts.net"],
  });
const serving = (proxy: string) =>
  JSON.stringify({
    Services: {
      "svc:tailmox": {
        TCP: { "443": { HTTPS: true } },
        Web: { "tailmox.tail1.ts.net:443": { Handlers: { "/": { Proxy: proxy } } } },
      },
    },
  });

function hostWith(answers: Answers, { dryRun = false } = {}) {
  const fake = fakeHost({}, answers, (line, _, now) => {
    if (!line.startsWith("tailscale serve --service=svc:tailmox")) return undefined;
    now["tailscale serve status"] = serving(WEB_TARGET);
    now["tailscale debug"] = '{"AdvertiseServices": ["svc:tailmox"]}';
    return undefined;
  });
  return { fake, host: openHost(fake.transport, dryRun ? closedGate : openGate(noJournal), noJournal) };
}

async function can(statusText: string, serve = "{}") {
  const { host, fake } = hostWith({ "tailscale serve status": serve });
  const parsed = parseStatus(statusText);
  if (!parsed) throw new Error("the test's own answer cannot be read");
  const answer = await assertServiceCan(host, parsed, "svc:tailmox").catch((error: unknown) => error);
  expect(fake.changes).toEqual([]);
  return answer instanceof UserError ? answer.code : answer;
}

describe("a Service", () => {
  test("can be advertised if the tailnet has certificates and the client supports Services", async () => {
    const name = { service: "svc:tailmox", dnsName: "tailmox.tail1.ts.net" };
    expect(await can(status())).toEqual(name);
    expect(await can(status(), serving(WEB_TARGET))).toEqual(name);
  });

  test("is refused before any change with Headscale, with an old client, or if its port is in use", async () => {
    expect(await can(status().replace('"https":null', '"x":1'))).toBe("E_NO_SUCH_FEATURE");
    expect(await can(status({}, "1.84.0"))).toBe("E_NO_SUCH_FEATURE");
    expect(await can(status(), serving("http://127.0.0.1:3000"))).toBe("E_WEB_REFUSED");
    expect(await can(status(), "torn")).toBe("E_WEB_REFUSED");
  });

  const NAME = { service: "svc:tailmox", dnsName: "tailmox.tail1.ts.net" };
  const offeredWith = (statusText: string) =>
    hostWith(
      { "tailscale serve status": "{}", "tailscale status": statusText, "tailscale debug": "{}" },
      { ...OPTIONS, dryRun: false },
    );

  test("is advertised with one command", async () => {
    const { host, fake } = offeredWith(status());
    // Nothing here says afterwards that it is offered.
    await offerService(NAME)
      .do(host, () => {})
      .catch(() => undefined);
    expect(fake.changes).toEqual([
      `run tailscale serve --service=svc:tailmox --yes --https=443 ${WEB_TARGET}`,
    ]);
  });

  const show = async (statusText: string) => {
    const said: string[] = [];
    const progress = { ...silentProgress, note: (...lines: readonly string[]) => said.push(...lines) };
    const { host } = offeredWith(statusText);
    return { offered: await showService(host, NAME, progress, 100), said: said.join("\n") };
  };

  test("is reported as approved", async () => {
    const { offered } = await show(status({ "service-host": [{ "svc:tailmox": ["fd7a::1"] }] }));
    expect(offered).toMatchObject({ approved: true });
  });

  test("without approval says who has to do what", async () => {
    const { offered, said } = await show(status());
    expect(offered).toMatchObject({ approved: false });
    expect(said).toContain("tailmox tailnet service define --name svc:tailmox");
  });
});
