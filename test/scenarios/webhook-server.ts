/** A script that starts a server on port 9000, which appends the body of each request to /root/told as a line. */
export const WEBHOOK_SERVER = `cat > /root/webhook.pl <<'END'
  use IO::Socket::INET;
  my $server = IO::Socket::INET->new(LocalPort => 9000, Listen => 5, ReuseAddr => 1) or die;
  while (my $client = $server->accept) {
    my $length = 0;
    while (<$client>) { $length = $1 if /^content-length: (\\d+)/i; last if /^\\r?$/ }
    next unless $length;
    read $client, my $body, $length;
    open my $told, ">>", "/root/told" or die;
    print $told "$body\\n";
    close $told;
    print $client "HTTP/1.1 204 No Content\\r\\nConnection: close\\r\\n\\r\\n";
    close $client;
  }
END
systemd-run --quiet --unit=webhook perl /root/webhook.pl`;
