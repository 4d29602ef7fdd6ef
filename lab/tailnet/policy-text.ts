/**
 * headscale's user that owns the tag: it has neither autogroup:admin nor autogroup:owner
 * (docs/dev/facts/tailscale.md#headscale).
 */
export const HEADSCALE_USER = "lab";

/**
 * The least that a Proxmox cluster needs (docs/dev/facts/tailscale.md#policy-file), without the fields that headscale
 * refuses.
 */
export const DEFAULT_POLICY = `// Policy of the lab's tailnet.
{
  "tagOwners": { "tag:tailmox": ["${HEADSCALE_USER}@"] },
  "grants": [
    { "src": ["tag:tailmox"], "dst": ["tag:tailmox"], "ip": [
      "tcp:22",          // SSH: pvecm add, migration tunnel
      "tcp:443",         // serve
      "tcp:8006",        // API between nodes, join
      "tcp:3128",        // SPICE proxy
      "tcp:60000-60050", // insecure live migration
      "tcp:8016",        // tailmox monitor
      "udp:5405-5412",   // corosync links 0-7
      "icmp:*" ] },
    { "src": ["autogroup:member"], "dst": ["tag:tailmox"], "ip": ["tcp:443", "tcp:8006", "tcp:8016-8017"] },
  ],
}
`;
