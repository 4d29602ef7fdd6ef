import { z } from "zod";
import { defineCommand, readOnlyFlags } from "../cli/command.ts";
import { collectIgnored, matrixFlags, readMesh } from "../cli/matrix-input.ts";
import { printResult } from "../cli/report-error.ts";
import { FORECAST_DEFAULTS, forecast } from "../links/forecast/forecast.ts";
import { forecastLines, forecastResult } from "../links/forecast/report.ts";
import { nodeIds } from "../links/forecast/ring.ts";
import { alternativeTo, chooseSettings, hasFastDataUp } from "../links/forecast/settings.ts";

/** `tailmox forecast` exits with 0 whatever the verdict is. */
export const forecastCommand = defineCommand({
  name: "forecast",
  summary: "Predict how stable and responsive a cluster of these hosts will be.",
  flags: {
    ...matrixFlags,
    settings: [
      "--settings <WHICH>",
      "corosync settings to assume: current, pve-8, pve-9, tuned, or the path of a corosync.conf or of a JSON file with its totem keys (default: current on a node without --matrix, otherwise tuned)",
      z.string().optional(),
    ],
    ...readOnlyFlags,
  },
  help: `Without --matrix, this measures the links for 5 s. Run it as root, on a node or
on a host that has tagged peers. It changes nothing.

With --matrix, it needs neither root nor a cluster. The file is JSON, or CSV
with the columns from,to,rtt_ms,jitter_ms,loss, where loss is a fraction. It
may have up to 100 hosts.

Corosync passes its token around a ring in the order of the node IDs, so that
order determines how long a change in /etc/pve takes. The forecast also shows
the order that gives the shortest ring.

Examples:
  tailmox forecast
      forecast this node's cluster with its current settings
  tailmox forecast --matrix hosts.csv
  tailmox forecast --matrix hosts.json --settings pve-9
      assume the default timeouts of Proxmox VE 9
  tailmox forecast --matrix hosts.json --settings corosync.conf --ha
  tailmox forecast --matrix hosts.json --without oslo`,
  async run({ settings: asked, ha: saidHa, seed, ...input }) {
    const { ignored, onIgnored } = collectIgnored();
    // Invalid settings are rejected before any time is spent on measuring.
    const choice = asked === undefined ? undefined : await chooseSettings(asked, onIgnored);
    const { mesh, measured } = await readMesh(input, onIgnored);
    const settings = asked ?? (measured?.isCluster ? "current" : "tuned");
    const settingsFor = choice ?? (await chooseSettings(settings, onIgnored));
    const ha = saidHa || measured?.ha === true;
    const options = { ...FORECAST_DEFAULTS, ha, seed, fastDataUp: hasFastDataUp(settings, measured) };
    const judged = forecast(mesh, settingsFor, options);
    const ids = nodeIds(mesh);
    const compared = alternativeTo(settings, mesh, options, measured);
    const result = { ...forecastResult(judged, compared, settings, options), ids, ignored };
    const isMeasured = measured !== undefined;
    printResult(input.json, result, forecastLines(judged, ids, compared, { settings, ha, isMeasured }));
    return 0;
  },
});
