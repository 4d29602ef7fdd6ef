#!/usr/bin/perl
# This is installed as qm and as pvesh, which are Perl programs on a real host too. Without PERL5OPT nothing can have
# changed Proxmox's functions, so it loads no module, not even strict, and becomes the mock's executable at once.
BEGIN { require PVE::API2::Qemu if $ENV{PERL5OPT} }

my $socket = $ENV{PERL5OPT} && PVE::API2::Qemu::serve();
$ENV{LAB_PVE_PERL} = "$$ " . fileno $socket if $socket;
exec { "$ENV{LAB_PVE_ROOT}/usr/lib/lab-pve/lab-pve" } $0, @ARGV;
die "$0: $!\n";
