package command

// foreign lists Valkey commands that Tercet does not implement, by ACL category. A name that is also in the catalogue is ignored.
var foreign = []struct{ categories, names string }{
	{"admin slow dangerous", "bgrewriteaof bgsave debug failover module|load module|loadex module|unload psync replconf replicaof save shutdown slaveof sync"},
	{"hyperloglog admin slow dangerous", "pfselftest"},
	{"keyspace read slow", "dump"},
	{"keyspace write fast dangerous", "swapdb"},
	{"keyspace write slow dangerous", "migrate restore restore-asking"},
	{"read geo slow", "geodist geohash geopos georadius_ro georadiusbymember_ro geosearch"},
	{"slow scripting", "function|dump script|debug"},
	{"write geo slow", "geoadd georadius georadiusbymember geosearchstore"},
	{"write hyperloglog admin slow dangerous", "pfdebug"},
	{"write slow scripting", "function|restore"},
}
