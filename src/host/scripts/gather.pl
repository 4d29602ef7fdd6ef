use strict;
sub now() { open my $uptime, "<", "/proc/uptime" or die; (split " ", <$uptime>)[0] }
my $mark = shift;
my $began = now;
my ($open, %of) = "";
$| = 1;
print "$mark ", time, "500\n";
sub collect {
  my ($first) = sort { $a <=> $b } map { $_->{end} } values %of;
  my $left = $first - now;
  my $wait = shift // ($left > 0 ? $left : 0);
  return if select(my $ready = $open, undef, undef, $wait) < 0;
  for my $file (keys %of) {
    my $one = $of{$file};
    my $ended = vec($ready, $file, 1) && !sysread $one->{out}, $one->{text}, 65536, length $one->{text};
    next if !$ended && now < $one->{end};
    if ($ended) {
      waitpid $one->{pid}, 0;
      my $exit = $? & 127 ? 128 + ($? & 127) : $? >> 8;
      print "$mark $one->{name} $exit\n$one->{text}\n" if $exit != 127;
    } else {
      kill KILL => $one->{pid};
      print "$mark $one->{name} late\n";
    }
    vec($open, $file, 1) = 0;
    delete $of{$file};
  }
}
while (@ARGV) {
  my ($name, $seconds, $count) = splice @ARGV, 0, 3;
  my @argv = splice @ARGV, 0, $count;
  pipe(my $out, my $in) or die;
  my $pid = fork // die;
  if (!$pid) {
    setpgrp;
    open STDIN, "<", "/dev/null";
    open STDOUT, ">&", $in;
    open STDERR, ">", "/dev/null";
    if (@argv == 3 && "$argv[0] $argv[1]" eq "cat --") {
      open my $file, "<", $argv[2] or exit 1;
      my $read;
      print $_ while $read = sysread $file, $_, 65536;
      exit(defined $read ? 0 : 1);
    }
    exec { $argv[0] } @argv or exit 127;
  }
  close $in;
  vec($open, fileno $out, 1) = 1;
  $of{fileno $out} = { name => $name, pid => $pid, end => $began + $seconds, out => $out, text => "" };
  # A busy host takes long to start them all, and who asks may not wait for it.
  collect(0);
}
collect() while %of;
