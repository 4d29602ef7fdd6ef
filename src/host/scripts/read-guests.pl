use strict;
my ($own, $logs) = @ARGV;
for my $kind ("qemu-server", "lxc") {
  opendir my $folder, "$own/$kind" or next;
  for my $id (map { /^(\d+)\.conf$/ } readdir $folder) {
    open my $file, "<", "$own/$kind/$id.conf" or next;
    my ($name, $template) = ("", 0);
    while (<$file>) {
      last if /^\[/;
      $name = $1 if /^(?:name|hostname): *(\S+)/;
      $template = 1 if /^template: *1/;
    }
    print "guest $id $name\n" if !$template;
  }
}
opendir my $folder, $logs or exit;
for my $log (readdir $folder) {
  my ($id) = $log =~ /^(?:qemu|lxc)-(\d+)\.log$/ or next;
  open my $file, "<", "$logs/$log" or next;
  my ($archive, $end) = ("|", "running");
  while (<$file>) {
    $archive = "$1|$2" if / INFO: creating (.+) archive '([^']*)'/;
    $end = "ok" if / INFO: Finished Backup of VM /;
    $end = "failed" if / ERROR: Backup of VM \d+ failed/;
  }
  print "backup $id ", (stat $file)[9], " $end $archive\n";
}
