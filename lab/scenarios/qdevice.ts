import type { ScenarioInput } from "../scenario.ts";

export default {
  name: "qdevice",
  summary: "two hosts at two sites, and a Debian QDevice host at a third",
  tailnet: "headscale",
  sites: [{ name: "home" }, { name: "parents" }, { name: "rented" }],
  hosts: [
    { name: "pve1", site: "home", release: "pve9", tailscale: true },
    { name: "pve2", site: "parents", release: "pve8", tailscale: true },
    { name: "witness", site: "rented", release: "pve9", plain: true, tailscale: true },
  ],
  defaultLink: { rttMs: 40 },
} satisfies ScenarioInput;
