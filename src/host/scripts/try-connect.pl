use strict;
use IO::Socket::IP;
IO::Socket::IP->new(PeerHost => $ARGV[0], PeerPort => $ARGV[1], Timeout => 8) or die "$@\n";
