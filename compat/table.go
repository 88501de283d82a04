package compat

import (
	"strings"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/internal/sentinel"
	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/internal/kv"
)

// handler executes a command. A command that has both local and build uses build inside a transaction.
type handler struct {
	// local handles a command without the engine, and writes its reply into c.w.
	local func(c *conn, args [][]byte)
	// build makes an engine command or query. When the arguments are wrong it writes the error into c.w and reports false.
	build func(c *conn, args [][]byte) (operation.Op, bool)
	// audit says when the command is written to the audit log.
	audit operation.Auditing
	// call is the command's entry in the internal/kv table, if the engine executes it from its raw arguments.
	call *kv.Command
}

// handlers is indexed by command.ID. Commands that Tercet does not implement have the zero handler.
var handlers []handler

// refusedClusterCommands are the subcommands of CLUSTER that Tercet knows and rejects.
const refusedClusterCommands = "addslots addslotsrange bumpepoch count-failure-reports delslots delslotsrange failover flushslots " +
	"forget meet replicate reset set-config-epoch setslot slot-stats"

// init binds a handler to every command of the catalog, and panics on a gap. The commands of internal/kv and streamcmd need no line here.
func init() {
	handlers = make([]handler, command.Count())
	for name, h := range map[string]handler{
		"acl|cat":                           {local: cmdACLCat},
		"acl|deluser":                       {local: cmdACLDelUser},
		"acl|dryrun":                        {local: cmdACLDryRun},
		"acl|genpass":                       {local: cmdACLGenPass},
		"acl|getuser":                       {local: cmdACLGetUser},
		"acl|help":                          {local: help(aclHelp...)},
		"acl|list":                          {local: cmdACLList},
		"acl|load":                          {local: cmdACLLoad},
		"acl|log":                           {local: cmdACLLog},
		"acl|save":                          {local: cmdACLSave},
		"acl|setuser":                       {local: cmdACLSetUser},
		"acl|users":                         {local: cmdACLUsers},
		"acl|whoami":                        {local: cmdACLWhoami},
		"asking":                            {local: cmdOK},
		"auth":                              {local: cmdAuth},
		"client|caching":                    {local: cmdClientCaching},
		"client|capa":                       {local: cmdClientCapa},
		"client|getname":                    {local: cmdClientGetName},
		"client|getredir":                   {local: cmdClientGetRedir},
		"client|help":                       {local: help(clientHelp...)},
		"client|id":                         {local: cmdClientID},
		"client|info":                       {local: cmdClientInfo},
		"client|kill":                       {local: cmdClientKill},
		"client|list":                       {local: cmdClientList},
		"client|no-evict":                   {local: cmdClientNoEvict},
		"client|no-touch":                   {local: cmdClientNoTouch},
		"client|pause":                      {local: cmdClientPause},
		"client|reply":                      {local: cmdClientReply},
		"client|setinfo":                    {local: cmdClientSetInfo},
		"client|setname":                    {local: cmdClientSetName},
		"client|tracking":                   {local: cmdClientTracking},
		"client|trackinginfo":               {local: cmdClientTrackingInfo},
		"client|unblock":                    {local: cmdClientUnblock},
		"client|unpause":                    {local: cmdOK},
		"cluster|countkeysinslot":           {local: clustered(cmdClusterCountKeys)},
		"cluster|getkeysinslot":             {local: clustered(cmdClusterGetKeys)},
		"cluster|help":                      {local: clustered(help(clusterHelp...))},
		"cluster|info":                      {local: clustered(cmdClusterInfo)},
		"cluster|keyslot":                   {local: clustered(cmdClusterKeySlot)},
		"cluster|links":                     {local: clustered(cmdEmpty)},
		"cluster|myid":                      {local: clustered(cmdClusterMyID)},
		"cluster|myshardid":                 {local: clustered(cmdClusterMyShardID)},
		"cluster|nodes":                     {local: clustered(cmdClusterNodes)},
		"cluster|replicas":                  {local: clustered(cmdClusterReplicas)},
		"cluster|saveconfig":                {local: clustered(cmdOK)},
		"cluster|shards":                    {local: clustered(cmdClusterShards)},
		"cluster|slaves":                    {local: clustered(cmdClusterReplicas)},
		"cluster|slots":                     {local: clustered(cmdClusterSlots)},
		"command":                           {local: cmdCommand},
		"command|count":                     {local: cmdCommandCount},
		"command|docs":                      {local: cmdCommandDocs},
		"command|getkeys":                   {local: cmdCommandGetKeys},
		"command|getkeysandflags":           {local: cmdCommandGetKeysAndFlags},
		"command|help":                      {local: help(commandHelp...)},
		"command|info":                      {local: cmdCommandInfo},
		"command|list":                      {local: cmdCommandList},
		"config|get":                        {local: cmdConfigGet},
		"config|help":                       {local: help(configHelp...)},
		"config|resetstat":                  {local: cmdConfigResetStat},
		"config|rewrite":                    {local: cmdConfigRewrite},
		"config|set":                        {local: cmdConfigSet},
		"copy":                              {build: buildCopy, audit: operation.AuditedOnStreams},
		"dbsize":                            {build: buildDBSize},
		"del":                               {build: buildDel, audit: operation.AuditedOnStreams},
		"discard":                           {local: cmdDiscard},
		"echo":                              {local: cmdEcho},
		"eval":                              {local: evalCommand("eval")},
		"eval_ro":                           {local: evalCommand("eval_ro")},
		"evalsha":                           {local: evalCommand("evalsha")},
		"evalsha_ro":                        {local: evalCommand("evalsha_ro")},
		"exec":                              {local: cmdExec},
		"exists":                            {build: buildExists},
		"expire":                            {build: buildExpire("expire", false, true), audit: operation.AuditedOnStreams},
		"expireat":                          {build: buildExpire("expireat", true, true), audit: operation.AuditedOnStreams},
		"expiretime":                        {build: buildTTL(true, true)},
		"flushall":                          {build: buildFlush, audit: operation.Audited},
		"flushdb":                           {build: buildFlush, audit: operation.Audited},
		"get":                               {build: buildGet},
		"getdel":                            {build: buildGetDel},
		"hello":                             {local: cmdHello},
		"info":                              {local: cmdInfo},
		"keys":                              {local: cmdKeys, build: buildKeys},
		"lastsave":                          {local: cmdLastSave},
		"latency|doctor":                    {local: cmdLatencyDoctor},
		"latency|graph":                     {local: cmdLatencyGraph},
		"latency|help":                      {local: help(latencyHelp...)},
		"latency|histogram":                 {local: cmdEmptyMap},
		"latency|history":                   {local: cmdEmpty},
		"latency|latest":                    {local: cmdEmpty},
		"latency|reset":                     {local: cmdZero},
		"lolwut":                            {local: cmdLolwut},
		"memory|help":                       {local: help(memoryHelp...)},
		"memory|usage":                      {build: rowOr("memory", buildMemoryUsage)},
		"monitor":                           {local: cmdMonitor},
		"multi":                             {local: cmdMulti},
		"object|encoding":                   {build: rowOr("object", buildObject("encoding"))},
		"object|freq":                       {build: buildObject("freq")},
		"object|help":                       {local: help(objectHelp...)},
		"object|idletime":                   {build: rowOr("object", buildObject("idletime"))},
		"object|refcount":                   {build: rowOr("object", buildObject("refcount"))},
		"persist":                           {build: buildPersist},
		"pexpire":                           {build: buildExpire("pexpire", false, false), audit: operation.AuditedOnStreams},
		"pexpireat":                         {build: buildExpire("pexpireat", true, false), audit: operation.AuditedOnStreams},
		"pexpiretime":                       {build: buildTTL(true, false)},
		"ping":                              {local: cmdPing},
		"psubscribe":                        {local: subscribe(pubsub.Pattern)},
		"pttl":                              {build: buildTTL(false, false)},
		"publish":                           {local: publishCommand(false)},
		"pubsub|channels":                   {local: pubsubChannels(pubsub.Channel)},
		"pubsub|help":                       {local: help(pubsubHelp...)},
		"pubsub|numpat":                     {local: cmdPubsubNumPat},
		"pubsub|numsub":                     {local: pubsubNumSub(pubsub.Channel)},
		"pubsub|shardchannels":              {local: pubsubChannels(pubsub.Shard)},
		"pubsub|shardnumsub":                {local: pubsubNumSub(pubsub.Shard)},
		"punsubscribe":                      {local: unsubscribe(pubsub.Pattern)},
		"quit":                              {local: cmdQuit},
		"randomkey":                         {local: cmdRandomKey, build: buildRandomKey},
		"readonly":                          {local: cmdReadOnly},
		"readwrite":                         {local: cmdReadWrite},
		"rename":                            {build: buildRename(false), audit: operation.AuditedOnStreams},
		"renamenx":                          {build: buildRename(true), audit: operation.AuditedOnStreams},
		"reset":                             {local: cmdReset},
		"role":                              {local: cmdRole},
		"scan":                              {build: buildScan},
		"script|exists":                     {local: cmdScriptExists},
		"script|flush":                      {local: cmdScriptFlush},
		"script|help":                       {local: help(scriptHelp...)},
		"script|kill":                       {local: cmdScriptKill},
		"script|load":                       {local: cmdScriptLoad},
		"script|show":                       {local: cmdScriptShow},
		"select":                            {local: cmdSelect},
		"sentinel|ckquorum":                 {local: aboutMaster((*sentinel.Topology).WriteQuorum)},
		"sentinel|get-master-addr-by-name":  {local: aboutMaster((*sentinel.Topology).WriteAddress)},
		"sentinel|get-primary-addr-by-name": {local: aboutMaster((*sentinel.Topology).WriteAddress)},
		"sentinel|help":                     {local: help(sentinelHelp...)},
		"sentinel|master":                   {local: aboutMaster((*sentinel.Topology).WriteMaster)},
		"sentinel|masters":                  {local: cmdSentinelMasters},
		"sentinel|myid":                     {local: cmdClusterMyID},
		"sentinel|primaries":                {local: cmdSentinelMasters},
		"sentinel|primary":                  {local: aboutMaster((*sentinel.Topology).WriteMaster)},
		"sentinel|replicas":                 {local: aboutMaster((*sentinel.Topology).WriteReplicas)},
		"sentinel|sentinels":                {local: aboutMaster((*sentinel.Topology).WriteSentinels)},
		"sentinel|slaves":                   {local: aboutMaster((*sentinel.Topology).WriteReplicas)},
		"set":                               {build: buildSet, audit: operation.AuditedOnStreams},
		"slowlog|get":                       {local: cmdSlowlogGet},
		"slowlog|help":                      {local: help(slowlogHelp...)},
		"slowlog|len":                       {local: cmdZero},
		"slowlog|reset":                     {local: cmdOK},
		"spublish":                          {local: publishCommand(true)},
		"ssubscribe":                        {local: subscribe(pubsub.Shard)},
		"subscribe":                         {local: subscribe(pubsub.Channel)},
		"sunsubscribe":                      {local: unsubscribe(pubsub.Shard)},
		"time":                              {local: cmdTime},
		"touch":                             {build: buildExists},
		"ttl":                               {build: buildTTL(false, true)},
		"type":                              {build: buildType},
		"unlink":                            {build: buildDel, audit: operation.AuditedOnStreams},
		"unsubscribe":                       {local: unsubscribe(pubsub.Channel)},
		"unwatch":                           {local: cmdUnwatch},
		"wait":                              {local: cmdWait},
		"waitaof":                           {local: cmdWaitAOF},
		"watch":                             {local: cmdWatch},
	} {
		spec := command.Lookup(name)
		if spec == nil {
			panic("compat: " + name + " is not in the catalog")
		}
		handlers[spec.ID] = h
	}
	for name, cmd := range streamcmd.Commands {
		handlers[command.Lookup(name).ID] = streamHandler(cmd)
	}
	for name := range strings.FieldsSeq(refusedClusterCommands) {
		handlers[command.Lookup("cluster|"+name).ID].local = clustered(cmdClusterRefused)
	}
	for i := range kv.Commands() {
		// Give each internal/kv command a handler, unless it already has one here, which works at every feature level. The internal/kv
		// implementation of such a command is still used by scripts and by rowOperation.
		cmd := &kv.Commands()[i]
		if h := &handlers[command.Lookup(cmd.Name).ID]; h.local == nil && h.build == nil && len(command.Lookup(cmd.Name).Subcommands) == 0 {
			*h = callHandler(cmd)
		}
	}
	for _, s := range command.Specs() {
		for _, k := range append([]*command.Spec{s}, s.Subcommands...) {
			if h := handlers[k.ID]; h.local == nil && h.build == nil && len(k.Subcommands) == 0 {
				panic("compat: " + k.Name + " has no handler")
			}
		}
	}
}

func streamHandler(cmd streamcmd.Command) handler {
	if cmd.Help != nil {
		return handler{local: func(c *conn, a [][]byte) { render.Help(&c.w, a[0], cmd.Help()) }}
	}
	return handler{audit: cmd.Audit, build: func(c *conn, a [][]byte) (operation.Op, bool) {
		op, err := cmd.Parse(&c.streams, a)
		if err != nil {
			return c.fail(err.Error())
		}
		return op, true
	}}
}
