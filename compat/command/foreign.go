package command

// foreign lists Valkey commands that Tercet does not implement, by ACL category. A name that is also in the catalogue is ignored.
var foreign = []struct{ categories, names string }{
	{"admin slow dangerous", "bgrewriteaof bgsave debug failover module|list module|load module|loadex module|unload psync replconf replicaof save shutdown slaveof sync"},
	{"hyperloglog admin slow dangerous", "pfselftest"},
	{"keyspace read slow", "dump"},
	{"keyspace write fast dangerous", "swapdb"},
	{"keyspace write slow dangerous", "migrate restore restore-asking"},
	{"read geo slow", "geodist geohash geopos georadius_ro georadiusbymember_ro geosearch"},
	{"slow", "function module module|help"},
	{"slow scripting", "fcall fcall_ro function|dump function|help function|kill function|list function|stats script|debug"},
	{"write geo slow", "geoadd georadius georadiusbymember geosearchstore"},
	{"write hyperloglog admin slow dangerous", "pfdebug"},
	{"write slow scripting", "function|delete function|flush function|load function|restore"},
}
