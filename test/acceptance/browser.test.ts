import { expect } from "bun:test";
import { join } from "node:path";
import { writeHostFile } from "../../lab/machines/files.ts";
import { cacheDir } from "../../lab/paths.ts";
import { createAuthKey } from "../../lab/tailnet/auth-key.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { poll } from "../../src/host/run.ts";
import { quote } from "../../src/host/ssh.ts";
import { TICKET_HEADER } from "../../src/monitor/runs/runnable.ts";
import { openBrowser, type Page } from "../contract/monitor-page/browser.ts";
import {
  type DefaultHosts,
  defaultHostsOf,
  type HostName,
  prepareDefaultHosts,
} from "../real/default-hosts.ts";
import { bringBack, cutPower, HELPERS, sh, show } from "../real/on-default-hosts.ts";
import { setUpWithEnter } from "../real/setup-with-enter.ts";
import { recall, remember, tell } from "../real/story.ts";
import { CONTAINER_TEMPLATE } from "../real/writing-guests.ts";

/** The host that receives the alerts is also the owner's phone. */
const PHONE = "hooks";
const NOTE = "Backups: ask Sam";

const HOME = `${HELPERS}
${CONTAINER_TEMPLATE}
pct create 100 /tmp/template.tar.gz --hostname files --ostype unmanaged --arch amd64 --memory 64 --onboot 1 \\
  --rootfs local-lvm:0.03125
start 100; inside 100 'mkdir /letters; echo >/letters/replicated; sync'
pvesh set /cluster/options --description '${NOTE}'`;

const write = (hosts: DefaultHosts, host: HostName, name: string) =>
  sh(hosts, host, `inside 100 'echo >/letters/${name}; sync'`);
const letters = async (hosts: DefaultHosts, host: HostName) =>
  (await sh(hosts, host, "inside 100 'ls /letters'")).trim().split("\n");

async function secondHost(hosts: DefaultHosts): Promise<{ name: string; address: string }> {
  const { Self } = JSON.parse(await sh(hosts, "second", "tailscale status --json"));
  return { name: Self.DNSName.replace(/\.$/, ""), address: Self.TailscaleIPs[0] };
}

/** Opens the second host's dashboard. The lab has no MagicDNS, and the browser does not know its authority. */
async function onPhone(hosts: DefaultHosts, use: (page: Page, url: string) => Promise<void>): Promise<void> {
  const { name, address } = await secondHost(hosts);
  const browser = await openBrowser(hosts.lab.host(PHONE).namespace, [
    `--host-resolver-rules=MAP ${name} ${address}`,
  ]);
  const context = await browser.newContext({
    viewport: { width: 390, height: 844 },
    ignoreHTTPSErrors: true,
  });
  context.setDefaultTimeout(400_000);
  try {
    await use(await context.newPage(), `https://${name}:8017/`);
  } catch (error) {
    for (const page of context.pages()) console.log(await page.locator("body").innerText());
    throw error;
  } finally {
    await browser.close();
  }
}

/** The pictures stay, to be looked at. */
async function photograph(page: Page, name: string): Promise<void> {
  expect(await page.evaluate("document.documentElement.scrollWidth - innerWidth")).toBeLessThanOrEqual(0);
  await page.screenshot({ path: join(cacheDir, "pictures", `browser-${name}.png`) });
}

/** Follows the page's link, and does what Proxmox's login form does there. The lab does not need its scripts. */
async function logIn({ lab }: DefaultHosts, page: Page): Promise<void> {
  const link = await page.getByRole("link", { name: "Log in to Proxmox as root" }).getAttribute("href");
  const tab = await page.context().newPage();
  await tab.goto(`${link}api2/json/access/domains`);
  const login = JSON.stringify({ username: "root@pam", password: lab.host("second").password });
  await tab.evaluate(`fetch("ticket", { method: "POST", body: new URLSearchParams(${login}) })
    .then((response) => response.json())
    .then(({ data }) => { document.cookie = "PVEAuthCookie=" + escape(data.ticket) + "; path=/; secure; samesite=lax"; })`);
  await tab.close();
  await page.getByRole("button", { name: "Try again" }).click();
}

/** Confirms the questions up to the one about the plan. */
async function confirm(page: Page, name: string): Promise<void> {
  const dialog = page.getByRole("dialog");
  for (let count = 1; ; count++) {
    await dialog.locator(".question").or(dialog.getByText("The command has")).waitFor();
    const question = await dialog.locator(".question").elementHandle({ timeout: 1_000 });
    const hasPlan = (await dialog.locator(".row.heading").count()) > 0;
    await dialog.locator(".question").scrollIntoViewIfNeeded();
    await photograph(page, `${name}-question-${count}`);
    const field = dialog.getByRole("textbox");
    if (await field.isVisible()) await field.fill("yes");
    await dialog.locator(".question .main").click();
    await question?.waitForElementState("hidden");
    if (hasPlan) return;
  }
}

async function expectSuccess(page: Page, name: string): Promise<void> {
  const outcome = page.getByRole("dialog").getByText("The command has");
  await outcome.scrollIntoViewIfNeeded();
  console.log(await page.getByRole("dialog").innerText());
  await photograph(page, `${name}-done`);
  expect(await outcome.innerText()).toBe("The command has finished.");
}

async function setUp(hosts: DefaultHosts): Promise<void> {
  const { lab } = hosts;
  await setUpWithEnter(hosts);
  await writeHostFile(
    lab.plan,
    lab.host(PHONE),
    "/root/key",
    await createAuthKey(lab.plan, { tags: [] }),
    0o600,
  );
  await lab.sh(PHONE, `tailscale up --login-server ${loginServer(lab.plan)} --auth-key file:/root/key`);
  const options = await show(hosts, "first", "pvesh get /cluster/options --output-format json");
  const { description } = JSON.parse(options);
  expect(description).toEndWith(`-->\n${NOTE}\n`);
  await onPhone(hosts, async (page, url) => {
    expect(description).toContain(`(${url}status.svg)`);
    await page.goto(url);
    await page.locator("h1", { hasText: "1 of 1 guest is protected" }).waitFor();
    await photograph(page, "healthy");
    await page.goto(`${url}status.svg`);
    expect(await page.locator("text").textContent()).toStartWith("1 of 1 guest is protected");
  });
}

/** The tickets are signed by Proxmox's own code. */
async function refuseOthers(hosts: DefaultHosts): Promise<void> {
  const { name, address } = await secondHost(hosts);
  const perl = (code: string) =>
    sh(hosts, "second", `perl -MPVE::AccessControl -e ${quote(`PVE::Cluster::cfs_update(); ${code}`)}`);
  const ticketOf = (args: string) => perl(`print PVE::AccessControl::assemble_ticket(${args})`);
  const signedAgo = (seconds: number) =>
    perl(`$text = sprintf 'PVE:root@pam:%08X', time - ${seconds};
      print $text, "::", MIME::Base64::encode_base64(PVE::AccessControl::get_privkey()->sign($text), "")`);
  const ask = (body: unknown, ...headers: string[]) => {
    const options = headers.map((header) => `-H ${quote(header)}`).join(" ");
    return hosts.lab.sh(
      PHONE,
      `curl -ks -o /dev/null -w '%{http_code}' --resolve ${name}:8017:${address} ${options} -d ${quote(JSON.stringify(body))} https://${name}:8017/api/run`,
    );
  };
  const START = { kind: "start", words: ["failback"] };
  await sh(
    hosts,
    "second",
    "pveum user add sam@pve; pveum acl modify / --users sam@pve --roles Administrator",
  );
  const [root, other] = [await signedAgo(0), await ticketOf("'sam@pve'")];
  const refused = {
    missing: "",
    expired: await signedAgo(3 * 3_600),
    forged: other.replace("sam@pve", "root@pam"),
    halfFinished: await ticketOf("'!tfa!%7B%22totp%22%3Atrue%7D', 'root@pam'"),
    other,
  };
  for (const [kind, ticket] of Object.entries(refused))
    expect([kind, await ask(START, `${TICKET_HEADER}: ${ticket}`)]).toEqual([kind, "401"]);
  const login = `${TICKET_HEADER}: ${root}`;
  expect(await ask(START, `cookie: PVEAuthCookie=${encodeURIComponent(root)}`)).toBe("401");
  expect(await ask(START, login, "sec-fetch-site: same-site")).toBe("403");
  expect(await ask({ kind: "start", words: ["failback", "--yes"] }, login)).toBe("400");
  expect(await ask({ kind: "answer", question: "earlier", text: "yes" }, login)).toBe("409");
  expect(await ask({ kind: "look" }, login)).toBe("200");
  expect(await show(hosts, "second", "journalctl -u tailmox-actions")).not.toContain("has started this");
}

async function failOver(hosts: DefaultHosts): Promise<void> {
  await write(hosts, "first", "unreplicated");
  await cutPower(hosts, "first");
  const link = await poll(600_000, 5_000, async () => {
    const alert = await hosts.lab.sh(PHONE, "grep unreachable /root/told || true");
    return /https:\/\/[\w.-]+:8017\//.exec(alert)?.[0];
  });
  await onPhone(hosts, async (page) => {
    await page.goto(link ?? "");
    expect(await page.locator("#outage").innerText()).toMatch(/These can start\s+100 files can start on/);
    await photograph(page, "outage");
    await page.getByRole("button", { name: "Show the plan" }).click();
    await page.getByRole("dialog").getByRole("alert").waitFor();
    await photograph(page, "login");
    await logIn(hosts, page);
    await confirm(page, "failover");
    const later = await page.context().newPage();
    await page.close();
    await later.goto(link ?? "");
    await later.locator(".last-run").getByRole("button", { name: "Show" }).click();
    await expectSuccess(later, "failover");
  });
  const found = await letters(hosts, "second");
  expect(found).toContain("replicated");
  // A sync may have come just before the power cut.
  await remember(hosts.lab, "letters", found.join());
  await write(hosts, "second", "offsite");
}

async function failBack(hosts: DefaultHosts): Promise<void> {
  await bringBack(hosts, "first");
  await onPhone(hosts, async (page, url) => {
    await page.goto(url);
    const row = page.locator("#outage", { hasText: "tailmox failback" });
    await row.getByRole("button", { name: "Fail back" }).click();
    await logIn(hosts, page);
    await confirm(page, "failback");
    await expectSuccess(page, "failback");
  });
  expect(await letters(hosts, "first")).toEqual([
    "offsite",
    ...(await recall(hosts.lab, "letters")).split(","),
  ]);
}

async function restore(hosts: DefaultHosts): Promise<void> {
  await onPhone(hosts, async (page, url) => {
    await page.goto(`${url}#points`);
    await page.locator("h1", { hasText: "protected" }).waitFor();
    await page.locator("#points summary", { hasText: "files" }).click();
    const point = page.locator("#points .dates li", { hasText: "Saved data" });
    await point.scrollIntoViewIfNeeded();
    await photograph(page, "points");
    await point.getByRole("button", { name: "Restore" }).click();
    await logIn(hosts, page);
    await confirm(page, "restore");
    await expectSuccess(page, "restore");
  });
  expect(await letters(hosts, "first")).toEqual(["replicated", "unreplicated"]);
}

async function testAndReadTasks(hosts: DefaultHosts): Promise<void> {
  await onPhone(hosts, async (page, url) => {
    await page.goto(`${url}#outage`);
    await page.getByRole("button", { name: "Test" }).click();
    await logIn(hosts, page);
    await confirm(page, "test");
    await expectSuccess(page, "test");
  });
  const list = "pvenode task list --limit 500 --output-format json";
  const read = async () => {
    const all: { type: string; status: string; upid: string }[] = JSON.parse(await sh(hosts, "second", list));
    const own = all.filter(({ type }) => type.startsWith("tailmox-")).slice(0, 4);
    return own[0]?.type === "tailmox-test-failover" ? own : undefined;
  };
  const tasks = (await poll(60_000, 2_000, read)) ?? [];
  expect(tasks.map(({ type, status }) => `${type} ${status}`)).toEqual(
    ["test-failover", "restore", "failback", "failover"].map((type) => `tailmox-${type} OK`),
  );
  expect(await show(hosts, "second", `pvenode task log ${quote(tasks[3]?.upid ?? "")}`)).toContain(
    "To fail back",
  );
}

tell("an owner who has only a phone", {
  lab: "browser",
  prepare: (name) => prepareDefaultHosts(name, [], { first: HOME, second: "true" }),
  reopen: defaultHostsOf,
  steps: [
    ["`setup` links the dashboards in the datacenter's notes, and keeps the owner's text", setUp],
    [
      "the dashboard refuses missing, expired, forged and half-finished logins, and other users",
      refuseOthers,
    ],
    [
      "the alert's link leads to a password login without quorum, and a failover that outlives its tab",
      failOver,
    ],
    ["the failback runs in the browser", failBack],
    ["a restore in the browser brings the unreplicated changes back", restore],
    ["a test failover runs in the browser, and Proxmox's task log shows all four commands", testAndReadTasks],
  ],
});
