/** Prints the addresses of a self-hosted control server, as `getent ahosts` does. Tailscale's own is not looked up. */
export const CONTROL_ADDRESSES = [
  "sh",
  "-c",
  `name=$(tailscale debug prefs | sed -n 's|.*"ControlURL": *"[a-z]*://\\([^:/"]*\\).*|\\1|p')
case $name in "" | *.tailscale.com) ;; *) exec getent ahosts -- "$name" ;; esac`,
] as const;

/** Exits with 0 if a name resolves and a new TCP connection to it opens. Arguments: the name and the port. */
export const TRY_CONNECT = [
  "perl",
  "-e",
  `use strict;
use IO::Socket::IP;
IO::Socket::IP->new(PeerHost => $ARGV[0], PeerPort => $ARGV[1], Timeout => 8) or die "$@\\n";`,
  "--",
] as const;
