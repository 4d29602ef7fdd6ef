use strict;
require PVE::Network;
PVE::Network::activate_bridge_vlan($ARGV[0], $ARGV[1]);
