/** Takes the README's picture of a simulated home after a week: node run.mjs test/contract/monitor-page/picture.ts */

import { join } from "node:path";
import { projectDir } from "../../../lab/paths.ts";
import { runAdvice } from "../../sim/advice.ts";
import { dashboardOn, GUESTS, homeWith, household } from "../../unit/health/figures/stories.ts";
import { openBrowser } from "./browser.ts";
import { serveRecorded } from "./server.ts";

const { view, history } = await household(homeWith(GUESTS), async ({ sim, passDays }) => {
  await passDays(5, 3e8);
  await runAdvice(sim, "qm snapshot 101 before-update", "pve1");
  await passDays(3, 3e8);
  return dashboardOn(sim, "pve1");
});
const server = await serveRecorded({ view, history: () => history });
const browser = await openBrowser();
try {
  const page = await browser.newPage({ viewport: { width: 1200, height: 844 }, timezoneId: "UTC" });
  await page.goto(`http://127.0.0.1:${server.port}/`);
  const last = await page.locator("#outage").boundingBox({ timeout: 120_000 });
  const clip = { x: 0, y: 0, width: 1200, height: Math.ceil((last?.y ?? 0) + (last?.height ?? 0)) + 20 };
  await page.screenshot({ path: join(projectDir, "docs/images/monitor.png"), fullPage: true, clip });
} finally {
  await browser.close();
  server.stop();
}
