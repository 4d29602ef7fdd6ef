use strict;
require RRDs;
use List::Util qw(max);

# rrdcached is not asked, because it would write out each file. What it still holds is only the last few minutes.
my %seen;
for my $path (map { glob "/var/lib/rrdcached/db/$_/*" } "pve-vm-9.0", "pve2-vm") {
  # Proxmox keeps the files of deleted guests for ever.
  my ($id) = $path =~ m{/(\d+)$} and -M $path < 90 or next;
  my $last = RRDs::last($path) or next;
  # A new guest has no complete half hour yet.
  my $bytes = highest($path, $last, 1800, 48) // highest($path, $last, 60, 60) // next;
  printf "%s %.0f\n", $id, $bytes if !$seen{$id}++;
}

# The period ends with the last update, so an outage of any length leaves it as it was.
sub highest {
  my ($path, $last, $step, $count) = @_;
  my $end = $last - $last % $step;
  my (undef, undef, $names, $rows) = RRDs::fetch($path, "AVERAGE", "-r", $step, "-s", $end - $step * $count, "-e", $end - 1);
  my ($column) = grep { $names->[$_] eq "mem" } 0 .. $#{ $names // [] } or return undef;
  return max(grep { defined } map { $_->[$column] } @$rows);
}
