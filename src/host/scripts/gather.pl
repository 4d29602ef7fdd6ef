use strict;
sub now() { open my $uptime, "<", "/proc/uptime" or die; (split " ", <$uptime>)[0] }
my $mark = shift;
my ($open, %of) = "";
$| = 1;
print "$mark ", time, "500\n";
# A probe that has survived its SIGKILL is not started again while it exists, as in src/host/stuck.ts.
my $records = $ENV{RUNTIME_DIRECTORY} // "/run/tailmox";
sub record { "$records/stuck-" . shift =~ s/[^\w.-]/_/gr }
sub process {
  my $pid = shift;
  open my $stat, "<", "/proc/$pid/stat" or return "";
  my @fields = split " ", <$stat> =~ s/.*\) //sr;
  "$pid $fields[19] $fields[0]";
}
sub is_stuck {
  my $record = record shift;
  open my $file, "<", $record or return 0;
  my ($pid, $start) = split " ", <$file>;
  return 1 if process($pid) eq "$pid $start D";
  unlink $record;
  0;
}
sub abandon {
  my $one = shift;
  kill KILL => $one->{pid}, -$one->{pid};
  mkdir $records, 0700;
  open my $file, ">", record $one->{name} or return;
  print $file process $one->{pid};
}
my @signals = qw(HUP INT PIPE TERM);
my $parent = $$;
my ($is_starting, $is_stopped);
# Between its fork and its entry in %of, a probe would be missed. A signal at that moment waits for the entry.
sub stop {
  exit 143 if $$ != $parent;
  return $is_stopped = 1 if $is_starting;
  abandon $_ for values %of;
  exit 143;
}
$SIG{$_} = \&stop for @signals;
my (@waiting, @files);
sub late {
  my $one = shift;
  return print "$mark $one->{name} late\n" unless $one->{files};
  $_->{seconds} -= $one->{seconds} for @files;
  unshift @waiting, @files;
}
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
      if ($one->{files}) { $exit ? late $one : print $one->{text} }
      elsif ($exit != 127) { print "$mark $one->{name} $exit\n$one->{text}\n" }
    } else {
      abandon $one;
      late $one;
    }
    vec($open, $file, 1) = 0;
    delete $of{$file};
  }
}
sub content {
  open my $file, "<:unix", shift or return;
  my ($text, $read) = "";
  1 while $read = sysread $file, $text, 65536, length $text;
  defined $read ? $text : undef;
}
sub answer {
  my $one = shift;
  my $text = content $one->{path};
  "$mark $one->{name} " . (defined $text ? 0 : 1) . "\n$text\n";
}
sub start {
  my $one = shift;
  return late $one if is_stuck $one->{name};
  pipe(my $out, my $in) or die;
  $is_starting = 1;
  my $pid = fork // die;
  if (!$pid) {
    setpgrp;
    open STDIN, "<", "/dev/null";
    open STDOUT, ">&", $in;
    open STDERR, ">", "/dev/null";
    if (my $argv = $one->{argv}) { exec { $argv->[0] } @$argv or exit 127 }
    print $one->{files} ? map { answer $_ } @files : content($one->{path}) // exit 1;
    exit 0;
  }
  close $in;
  vec($open, fileno $out, 1) = 1;
  $of{fileno $out} = { %$one, pid => $pid, end => now + $one->{seconds}, out => $out, text => "" };
  $is_starting = 0;
  stop if $is_stopped;
}
while (@ARGV) {
  my ($name, $seconds, $count) = splice @ARGV, 0, 3;
  my @argv = splice @ARGV, 0, $count;
  my %one = (name => $name, seconds => $seconds);
  if (@argv == 3 && "$argv[0] $argv[1]" eq "cat --") { push @files, { %one, path => $argv[2] } }
  else { push @waiting, { %one, argv => \@argv } }
}
# One process reads all files. If it is late, each file gets its own, so that one that hangs does not hide the others.
unshift @waiting, { name => "all-files", seconds => 0.5, files => 1 } if @files;
while (@waiting || %of) {
  start shift @waiting if @waiting;
  # A busy host takes long to start them all, and who asks may not wait for it.
  collect(@waiting ? 0 : undef) if %of;
}
