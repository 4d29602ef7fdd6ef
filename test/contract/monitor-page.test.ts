import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { type Browser, openBrowser, type Page } from "./monitor-page/browser.ts";
import { serveRecorded, type Told } from "./monitor-page/server.ts";
import { HOSTILE, healthy, history, hostile, lossy, NOW, off, outage } from "./monitor-page/views.ts";

/** The page alone in a real browser, with answers as a monitor gives them. */
describeLab("the page of tailmox monitor", () => {
  const told: Told = { view: healthy(3), history: (span) => history(3, span) };
  let server: Awaited<ReturnType<typeof serveRecorded>>;
  let browser: Browser;

  beforeAll(async () => {
    server = await serveRecorded(told);
    browser = await openBrowser();
  });
  afterAll(async () => {
    await browser?.close();
    server?.stop();
  });

  /** What the browser complains about, refused scripts and styles too, is a fault of the page. */
  async function open(width = 390): Promise<{ page: Page; complaints: string[] }> {
    const page = await browser.newPage({ viewport: { width, height: 844 }, timezoneId: "UTC" });
    page.setDefaultTimeout(60_000);
    const complaints: string[] = [];
    page.on("console", (message) => complaints.push(message.text()));
    page.on("pageerror", (error) => complaints.push(error.message));
    await page.goto(`http://127.0.0.1:${server.port}/`);
    await page.locator("h1").waitFor();
    return { page, complaints };
  }

  test.each([390, 1280])("a healthy cluster fits a screen of %i pixels, and says so first", async (width) => {
    told.view = healthy(3);
    const { page, complaints } = await open(width);
    expect(await page.locator("h1").innerText()).toContain("Healthy");
    expect(await page.locator("header").innerText()).toContain("One more node may fail.");
    await page.locator(".charts canvas").last().waitFor();
    expect(await page.evaluate("document.documentElement.scrollWidth - innerWidth")).toBeLessThanOrEqual(0);
    expect(complaints).toEqual([]);
    await page.close();
  });

  test("each guest has its node, its recovery point and its last test", async () => {
    told.view = healthy(3);
    const { page } = await open(1280);
    const row = await page.locator("#protection tr", { hasText: "nextcloud" }).innerText();
    expect(row).toMatch(/running on home\s+replica on parents, 12 min ago\s+passed 3 days ago/);
    expect(await page.locator(".map .site", { hasText: "vps-site" }).textContent()).toContain("104 mail");
    await page.close();
  });

  test("in an outage, a phone's first screen has the cause, the guests and the command", async () => {
    told.view = outage();
    const { page, complaints } = await open();
    expect(await page.locator("h1").innerText()).toContain("vps has been unreachable for 3 min.");
    expect(await page.locator("header li").innerText()).toContain("104 mail on vps: can start on home");
    const box = await page.locator(".next code", { hasText: "tailmox failover vps" }).boundingBox();
    expect((box?.y ?? Infinity) + (box?.height ?? 0)).toBeLessThan(844);
    expect(await page.locator("#findings").count()).toBe(0);
    expect(await page.locator("#lines").innerText()).not.toContain("777 ms");
    expect(await page.evaluate("document.documentElement.scrollWidth - innerWidth")).toBeLessThanOrEqual(0);
    expect(complaints).toEqual([]);
    await page.close();
  });

  test("a line that loses packets is named, also where corosync bears it", async () => {
    const { links } = lossy(3);
    told.view = { ...healthy(3), links };
    const { page } = await open();
    expect(await page.locator("header").innerText()).toContain("parents – vps has 3.1 % packet loss");
    await page.close();
  });

  test("a change of the cluster appears by itself, and the reader stays where he is", async () => {
    told.view = healthy(3);
    const { page } = await open();
    await page.locator(".charts canvas").last().waitFor();
    await page.locator("#history").scrollIntoViewIfNeeded();
    const place = () =>
      page.locator("#history h2").evaluate((element) => element.getBoundingClientRect().top);
    const before = await place();
    told.view = { ...off(3, ["vps"]), time: NOW + 15 };
    await page.locator("h1", { hasText: "vps is away" }).waitFor();
    expect(Math.abs((await place()) - before)).toBeLessThan(2);
    expect(await page.title()).toContain("vps is away");
    await page.close();
  });

  test("what a hostile member says stays text, in every field", async () => {
    told.view = hostile(lossy(3));
    const { page, complaints } = await open();
    await page.locator("#events li").first().waitFor();
    expect(await page.locator("img, #page script").count()).toBe(0);
    for (const part of ["header", "#lines", "#ring", "#protection", "#findings", "#copies", "#events"]) {
      expect(await page.locator(part).innerText()).toContain(HOSTILE.slice(0, 20));
    }
    expect(await page.title()).toContain(HOSTILE);
    expect(complaints).toEqual([]);
    await page.close();
  });

  test("the last rehearsal stands with the copies", async () => {
    told.view = healthy(3);
    const { page } = await open();
    await page.getByText(/Failover of home was tested 3 days ago: 2 of 2 guests started/).waitFor();
    await page.close();
  });

  test("by keyboard a month is chosen, and shows what happens every evening", async () => {
    told.view = healthy(3);
    const { page } = await open();
    await page.getByRole("radio", { name: "Day" }).focus();
    await page.keyboard.press("ArrowRight");
    expect(await page.getByRole("radio", { name: "Month" }).isChecked()).toBe(true);
    await page.getByText(/Degraded from 20:00 to 22:00 on \d+ of \d+ days/).waitFor();
    await page.close();
  });

  test("without an answer it says how old its figures are, and who else can be asked", async () => {
    told.view = healthy(3);
    const { page } = await open();
    await page.route("**/api/*", (route) => route.abort());
    await page.getByRole("alert").getByText("home is not responding.").waitFor();
    const notice = page.locator(".connection");
    expect(await notice.innerText()).toContain("The data below is from 21:04:00");
    expect(await notice.getByRole("link", { name: "parents" }).getAttribute("href")).toBe(
      `http://100.64.0.2:${server.port}/`,
    );
    expect(await page.locator("h1").innerText()).toContain("Healthy");
    await page.close();
  });
});
