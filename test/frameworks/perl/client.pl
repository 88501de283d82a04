# The driver of Perl's Redis. See ../doc.go for its protocol.

use strict;
use warnings;

use IO::Handle;
use Redis;
use Time::HiRes qw(sleep);

my @nodes = split /,/, $ENV{VALKEY_NODES};
my ($password, $sentinel_password) = @ENV{qw(VALKEY_PASSWORD SENTINEL_PASSWORD)};

sub connect_to_master {
    my $client = Redis->new(
        sentinels => [@nodes], service => 'mymaster', password => $password,
        sentinels_username => 'sentinel', sentinels_password => $sentinel_password,
        no_sentinels_list_update => 1, cnx_timeout => 1, read_timeout => 2,
    );
    return $client;
}

local $SIG{PIPE} = 'IGNORE';
STDOUT->autoflush(1);
my $redis;
while (my $name = STDIN->getline) {
    chomp $name;
    until (eval { $redis //= connect_to_master(); $redis->get($name); $redis->set($name, 1) }) {
        print $@;
        undef $redis;
        sleep 0.1;
    }
    print "accepted $name\n";
}
