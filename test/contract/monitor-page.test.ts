import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { ROOT_TICKET, serveRuns } from "../unit/monitor/run-service.ts";
import { type Browser, openBrowser, type Page } from "./monitor-page/browser.ts";
import { serveRecorded, type Told } from "./monitor-page/server.ts";
import { readStates, type States } from "./monitor-page/states.ts";
import { HOSTILE, healthy, history, hostile, lossy, NOW, off } from "./monitor-page/views.ts";

/** The page alone in a real browser, with answers as a monitor gives them. */
describeLab("the page of tailmox monitor", () => {
  const told: Told = { view: healthy(3), history: (span) => history(3, span) };
  let server: Awaited<ReturnType<typeof serveRecorded>>;
  let browser: Browser;
  let states: States;

  /** Three nodes, whose links the simulator cannot vary, with the guests of the simulated home. */
  const threeNodes = (view = healthy(3)) => ({ ...view, figures: states.healthy.figures });

  beforeAll(async () => {
    states = await readStates();
    server = await serveRecorded(told);
    browser = await openBrowser();
  }, 300_000);
  afterAll(async () => {
    await browser?.close();
    server?.stop();
  });

  /** What the browser complains about, refused scripts and styles too, is a fault of the page. */
  async function open(width = 390, hash = ""): Promise<{ page: Page; complaints: string[] }> {
    const page = await browser.newPage({ viewport: { width, height: 844 }, timezoneId: "UTC" });
    page.setDefaultTimeout(60_000);
    const complaints: string[] = [];
    page.on("console", (message) => complaints.push(message.text()));
    page.on("pageerror", (error) => complaints.push(error.message));
    await page.goto(`http://127.0.0.1:${server.port}/${hash}`);
    await page.locator("h1").waitFor();
    return { page, complaints };
  }

  const overflowOf = (page: Page) => page.evaluate("document.documentElement.scrollWidth - innerWidth");
  const rowOf = (page: Page, name: string) => page.locator("#protection tr", { hasText: name }).innerText();

  test.each([320, 390, 800, 1280])("each state fits a screen of %i pixels", async (width) => {
    for (const view of Object.values(states)) {
      told.view = view;
      const { page, complaints } = await open(width);
      await page.locator(".charts canvas").last().waitFor();
      expect(await overflowOf(page)).toBeLessThanOrEqual(0);
      expect(complaints).toEqual([]);
      await page.close();
    }
  });

  test("it answers the owner's questions in their order, and names a guest once in each", async () => {
    told.view = states.healthy;
    const { page } = await open(1280);
    expect(await page.locator("h1").innerText()).toBe("All 6 guests are protected");
    expect(await page.locator("h2").allInnerTexts()).toEqual([
      "Are my guests protected?",
      "How far can I go back?",
      "Is there room?",
      "What do I type in an outage?",
      "Nodes, links and events",
    ]);
    expect(await page.locator(".guest", { hasText: "nextcloud" }).count()).toBe(2);
    expect(await rowOf(page, "home-assistant")).toMatch(
      /Protected\s+starts on pve2\s+usb0\s+a device\s+\d+ min\s+replica on pve2/,
    );
    const timeline = page.locator("#points summary", { hasText: "nextcloud" });
    expect(await timeline.innerText()).toContain(`${await timeline.locator(".point").count()} points`);
    expect(await page.locator(".pool").last().innerText()).toMatch(
      /Replicas\s+\d+ GB\s+Restore points\s+[\d.]+ GB/,
    );
    expect(await page.locator("#outage .command").allInnerTexts()).toEqual([
      "ssh root@100.64.0.2",
      "tailmox failover pve1",
    ]);
    await page.close();
  });

  test("a guest in its initial sync has a progress bar, and no advice", async () => {
    told.view = states.firstSync;
    const { page } = await open();
    expect(await rowOf(page, "home-assistant")).toMatch(/Initial sync\s+\d+ % of 27 GB, needs about/);
    const bar = page.locator("#protection tr", { hasText: "home-assistant" }).getByRole("progressbar");
    expect(Number(await bar.getAttribute("value")) / Number(await bar.getAttribute("max"))).toBeWithin(
      0.0001,
      0.99,
    );
    expect(await page.locator("#protection").innerText()).not.toMatch(/not protected|Fix:/i);
    await page.close();
  });

  test("with many guests, the unprotected ones come first, and the others can be found", async () => {
    told.view = states.many;
    const { page } = await open(1280);
    expect(await page.locator("h1").innerText()).toBe("14 of 15 guests are protected");
    const rows = page.locator("#protection tbody tr");
    expect(await rows.first().innerText()).toContain("Not protected");
    expect(await rows.count()).toBe(12);
    await page.locator("#protection").getByRole("button", { name: "Show all 15 guests" }).click();
    expect(await rows.count()).toBe(15);
    await page.getByRole("searchbox").fill("113");
    expect(await rows.allInnerTexts()).toEqual([expect.stringContaining("113")]);
    await page.close();
  });

  test("in an outage, a phone's first screen has the cause, the command and the first guest", async () => {
    told.view = states.outage;
    const { page } = await open();
    expect(await page.locator("h1").innerText()).toMatch(/^pve1 .*unreachable.* Quorum is lost/);
    expect(await rowOf(page, "nextcloud")).toMatch(/Down\s+can start on pve2/);
    for (const part of [
      page.locator(".next .command", { hasText: "tailmox failover pve1" }),
      page.locator(".affected li"),
    ]) {
      const box = await part.first().boundingBox();
      expect((box?.y ?? Infinity) + (box?.height ?? 0)).toBeLessThan(844);
    }
    expect(await page.locator("#outage").innerText()).toMatch(
      /ssh root@100\.64\.0\.2.*These can start.*101 home-assistant can start on pve2, data from [^\n]+\s+Without usb0/s,
    );
    expect(await page.locator("#findings").count()).toBe(0);
    expect(await page.locator("#space").innerText()).toMatch(/pve1\s+Its space is unknown/);
    await page.close();
  });

  test("after a failover, it offers the guests that are still down, and says what the others lack", async () => {
    told.view = states.failedOver;
    const { page } = await open();
    expect(await page.locator("#outage").innerText()).toMatch(
      /tailmox failover pve1.*These can start\s+104 documents.*These were failed over.*101 home-assistant.*Without usb0/s,
    );
    expect(await rowOf(page, "home-assistant")).toContain("usb0, since its failover");
    await page.close();
  });

  test("a link leads to its section, a point shows its date and command, and no option is broken", async () => {
    told.view = states.healthy;
    const { page } = await open(390, "#outage");
    await page.waitForFunction(
      "Math.abs(document.getElementById('outage').getBoundingClientRect().top) < 100",
    );
    await page.locator("#points summary", { hasText: "nextcloud" }).click();
    expect(await page.locator("#points [open] li").first().innerText()).toMatch(
      /\d{4}, \d\d:\d\d.*Scheduled point, on pve1 and pve2\s+tailmox restore 102 auto-[\d-]+/,
    );
    const word = page.locator("#outage .word", { hasText: "--test" });
    expect(await word.evaluate((element) => element.getClientRects().length)).toBe(1);
    await page.close();
  });

  test("a view that has been frozen for hours looks old after a reload too", async () => {
    Object.assign(told, { view: states.healthy, ageMs: 3 * 3_600_000 });
    const { page } = await open();
    told.ageMs = 0;
    expect(await page.locator(".connection").innerText()).toMatch(/pve1 has no new data.*3 h ago/);
    await page.locator("h1", { hasText: "All 6 guests are protected" }).waitFor();
    await page.close();
  });

  test("a command asks for the login, shows its questions, and outlives its tab", async () => {
    const service = await serveRuns();
    Object.assign(told, { view: states.outage, runsSocket: service.socket });
    const value = encodeURIComponent(ROOT_TICKET).replace("%2B", "+");
    const logIn = (tab: Page) => tab.evaluate(`document.cookie = "PVEAuthCookie=${value}"`);
    try {
      const { page } = await open();
      await page.getByRole("button", { name: "Show the plan" }).click();
      await page.getByRole("link", { name: "Log in to Proxmox as root" }).waitFor();
      expect(service.started).toEqual([]);
      await logIn(page);
      await page.getByRole("button", { name: "Try again" }).click();
      const confirm = page.getByRole("button", { name: "Confirm" });
      expect(await confirm.isDisabled()).toBe(true);
      await page.getByRole("textbox").fill("yes");
      await confirm.click();
      await page.getByText("Continue?").waitFor();
      await page.reload();
      await page.locator(".last-run", { hasText: "waits for your answer" }).getByRole("button").click();
      expect(await page.getByRole("log").innerText()).toMatch(/Plan\s+1\. start guest 100 on pve2/);
      expect(await overflowOf(page)).toBeLessThanOrEqual(0);
      await page.getByRole("button", { name: "Yes" }).click();
      await page.getByText("The command has finished.").waitFor();
      expect(service.started).toEqual([["failover", "pve1"]]);
      await page.close();
    } finally {
      await service.stop();
    }
  });

  test("a line that loses packets is named, also where corosync bears it", async () => {
    const { links } = lossy(3);
    told.view = { ...threeNodes(), links };
    const { page } = await open();
    expect(await page.locator("header").innerText()).toContain("parents – vps has 3.1 % packet loss");
    await page.close();
  });

  test("a change of the cluster appears by itself, and the reader stays where he is", async () => {
    told.view = threeNodes();
    const { page } = await open();
    await page.locator(".charts canvas").last().waitFor();
    await page.locator("#history").scrollIntoViewIfNeeded();
    const place = () =>
      page.locator("#history > h3").evaluate((element) => element.getBoundingClientRect().top);
    const before = await place();
    told.view = { ...threeNodes(off(3, ["vps"])), time: NOW + 15 };
    await page.locator("h1", { hasText: "needs attention" }).waitFor();
    expect(Math.abs((await place()) - before)).toBeLessThan(2);
    expect(await page.title()).toContain("needs attention");
    await page.close();
  });

  test("what a hostile member says stays text, in every field", async () => {
    told.view = hostile(threeNodes(lossy(3)));
    const { page, complaints } = await open();
    await page.locator("#events li").first().waitFor();
    expect(await page.locator("main img, #page script").count()).toBe(0);
    for (const part of [
      "header",
      "#lines",
      "#ring",
      "#protection",
      "#findings",
      "#points",
      "#space",
      "#outage",
      "#events",
    ]) {
      expect(await page.locator(part).innerText()).toContain(HOSTILE.slice(0, 20));
    }
    expect(await page.title()).toContain(HOSTILE);
    expect(complaints).toEqual([]);
    await page.close();
  });

  test("by keyboard a month is chosen, and shows what happens every evening", async () => {
    told.view = threeNodes();
    const { page } = await open();
    await page.getByRole("radio", { name: "Day" }).focus();
    await page.keyboard.press("ArrowRight");
    expect(await page.getByRole("radio", { name: "Month" }).isChecked()).toBe(true);
    await page.getByText(/Degraded from 20:00 to 22:00 on \d+ of \d+ days/).waitFor();
    await page.close();
  });

  test("without an answer it says how old its figures are, and who else can be asked", async () => {
    told.view = threeNodes();
    const { page } = await open();
    await page.route("**/api/*", (route) => route.abort());
    await page.getByRole("alert").getByText("home is not responding.").waitFor();
    const notice = page.locator(".connection");
    expect(await notice.innerText()).toContain("The data below is from");
    expect(await notice.getByRole("link", { name: "parents" }).getAttribute("href")).toBe(
      `http://100.64.0.2:${server.port}/`,
    );
    expect(await page.locator("h1").innerText()).toBe("The present state is unknown");
    expect(await page.title()).toStartWith("home is not responding");
    await page.locator("#history").scrollIntoViewIfNeeded();
    expect((await notice.boundingBox())?.y).toBe(0);
    await page.close();
  });
});
