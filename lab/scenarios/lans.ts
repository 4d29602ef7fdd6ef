import type { ScenarioInput } from "../scenario.ts";

export default {
  name: "lans",
  summary: "two hosts with bridges on LANs with the same subnet, and a laptop at a third site",
  tailnet: "headscale",
  sites: [
    {
      name: "home",
      nat: true,
      lan: {
        subnet: "192.168.1.0/24",
        devices: { printer: "192.168.1.30" },
        vlans: [{ tag: 20, subnet: "192.168.20.0/24", devices: { camera: "192.168.20.30" } }],
        reserved: { "bc:24:11:00:01:00": "192.168.1.50" },
        forwarded: [{ port: 8080, to: "192.168.1.50", toPort: 80 }],
      },
    },
    {
      name: "parents",
      nat: true,
      // The television has the address that is reserved for a guest at home.
      lan: { subnet: "192.168.1.0/24", devices: { nas: "192.168.1.40", television: "192.168.1.50" } },
    },
    { name: "hotel" },
  ],
  hosts: [
    { name: "pve1", site: "home", release: "pve9", tailscale: true },
    { name: "pve2", site: "parents", release: "pve9", tailscale: true },
    { name: "laptop", site: "hotel", release: "pve9", plain: true, tailscale: true },
  ],
  defaultLink: { rttMs: 20 },
} satisfies ScenarioInput;
