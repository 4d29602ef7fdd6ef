import type { ScenarioInput } from "../scenario.ts";

export default {
  name: "zfs",
  summary: "two hosts at two sites, each with a real ZFS pool",
  tailnet: "headscale",
  sites: [{ name: "home" }, { name: "parents" }],
  hosts: [
    { name: "pve1", site: "home", release: "pve9", tailscale: true, zfs: true },
    { name: "pve2", site: "parents", release: "pve8", tailscale: true, zfs: true },
  ],
} satisfies ScenarioInput;
