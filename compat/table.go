package compat

import (
	"strings"

	"tercet.dev/tercet/compat/internal/cluster/sentinel"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/commands/streamcmd"
	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/raft/access/need"
)

// handler executes a command. A command that has both local and build uses build inside a transaction.
type handler struct {
	// needs says whether the command works without a quorum. Without local, it follows from the flag write.
	needs need.Need
	// admitsItself is set if local calls admission.admit, because some arguments need no leader.
	admitsItself bool
	// local handles a command without the engine, and writes its reply into c.w.
	local func(c *conn, args [][]byte)
	// build makes an engine command or query. When the arguments are wrong it writes the error into c.w and reports false.
	build func(c *conn, args [][]byte) (operation.Op, bool)
	// audit says when the command is written to the audit log.
	audit operation.Auditing
	// call is the row of a data command, and name its name as the engine expects it.
	call *kv.Command
	name []byte
	// effects are what the planner knows of the command before it has seen the arguments.
	effects pipeline.Effects
}

// handlers is indexed by command.ID. Commands that Tercet does not implement have the zero handler.
var handlers []handler

// refusedClusterCommands are the subcommands of CLUSTER that Tercet knows and rejects.
const refusedClusterCommands = "addslots addslotsrange bumpepoch count-failure-reports delslots delslotsrange failover flushslots " +
	"forget meet replicate reset set-config-epoch setslot slot-stats"

// init binds a handler to every command of the catalog, and panics on a gap. The commands of engine/kv and streamcmd need no line here.
func init() {
	const script, message = pipeline.Script | pipeline.Writes, pipeline.Publishes | pipeline.Scriptable
	handlers = make([]handler, command.Count())
	for name, h := range map[string]handler{
		"acl|cat":                           {needs: need.Local, local: cmdACLCat},
		"acl|deluser":                       {needs: need.Leader, local: cmdACLDelUser},
		"acl|dryrun":                        {needs: need.Local, local: cmdACLDryRun},
		"acl|genpass":                       {needs: need.Local, local: cmdACLGenPass},
		"acl|getuser":                       {needs: need.Local, local: cmdACLGetUser},
		"acl|help":                          {needs: need.Local, local: help(aclHelp...)},
		"acl|list":                          {needs: need.Local, local: cmdACLList},
		"acl|load":                          {needs: need.Local, local: cmdACLLoad},
		"acl|log":                           {needs: need.Local, local: cmdACLLog},
		"acl|save":                          {needs: need.Local, local: cmdACLSave},
		"acl|setuser":                       {needs: need.Leader, local: cmdACLSetUser},
		"acl|users":                         {needs: need.Local, local: cmdACLUsers},
		"acl|whoami":                        {needs: need.Local, local: cmdACLWhoami},
		"asking":                            {needs: need.Local, local: cmdOK},
		"auth":                              {needs: need.Local, local: cmdAuth},
		"client|caching":                    {needs: need.Local, local: cmdClientCaching},
		"client|capa":                       {needs: need.Local, local: cmdClientCapa},
		"client|getname":                    {needs: need.Local, local: cmdClientGetName},
		"client|getredir":                   {needs: need.Local, local: cmdClientGetRedir},
		"client|help":                       {needs: need.Local, local: help(clientHelp...)},
		"client|id":                         {needs: need.Local, local: cmdClientID},
		"client|info":                       {needs: need.Local, local: cmdClientInfo},
		"client|kill":                       {needs: need.Local, local: cmdClientKill},
		"client|list":                       {needs: need.Local, local: cmdClientList},
		"client|no-evict":                   {needs: need.Local, local: cmdClientNoEvict},
		"client|no-touch":                   {needs: need.Local, local: cmdClientNoTouch},
		"client|pause":                      {needs: need.Local, local: cmdClientPause},
		"client|reply":                      {needs: need.Local, local: cmdClientReply},
		"client|setinfo":                    {needs: need.Local, local: cmdClientSetInfo},
		"client|setname":                    {needs: need.Local, local: cmdClientSetName},
		"client|tracking":                   {needs: need.Local, local: cmdClientTracking, effects: pipeline.Ordered},
		"client|trackinginfo":               {needs: need.Local, local: cmdClientTrackingInfo},
		"client|unblock":                    {needs: need.Local, local: cmdClientUnblock},
		"client|unpause":                    {needs: need.Local, local: cmdOK},
		"cluster|countkeysinslot":           {needs: need.Read, local: clustered(cmdClusterCountKeys), effects: pipeline.Ordered},
		"cluster|getkeysinslot":             {needs: need.Read, local: clustered(cmdClusterGetKeys), effects: pipeline.Ordered},
		"cluster|help":                      {needs: need.Local, local: clustered(help(clusterHelp...))},
		"cluster|info":                      {needs: need.Local, local: clustered(cmdClusterInfo)},
		"cluster|keyslot":                   {needs: need.Local, local: clustered(cmdClusterKeySlot)},
		"cluster|links":                     {needs: need.Local, local: clustered(cmdEmpty)},
		"cluster|myid":                      {needs: need.Local, local: clustered(cmdClusterMyID)},
		"cluster|myshardid":                 {needs: need.Local, local: clustered(cmdClusterMyShardID)},
		"cluster|nodes":                     {needs: need.Local, local: clustered(cmdClusterNodes)},
		"cluster|replicas":                  {needs: need.Local, local: clustered(cmdClusterReplicas)},
		"cluster|saveconfig":                {needs: need.Local, local: clustered(cmdOK)},
		"cluster|shards":                    {needs: need.Local, local: clustered(cmdClusterShards)},
		"cluster|slaves":                    {needs: need.Local, local: clustered(cmdClusterReplicas)},
		"cluster|slots":                     {needs: need.Local, local: clustered(cmdClusterSlots)},
		"command":                           {needs: need.Local, local: cmdCommand},
		"command|count":                     {needs: need.Local, local: cmdCommandCount},
		"command|docs":                      {needs: need.Local, local: cmdCommandDocs},
		"command|getkeys":                   {needs: need.Local, local: cmdCommandGetKeys},
		"command|getkeysandflags":           {needs: need.Local, local: cmdCommandGetKeysAndFlags},
		"command|help":                      {needs: need.Local, local: help(commandHelp...)},
		"command|info":                      {needs: need.Local, local: cmdCommandInfo},
		"command|list":                      {needs: need.Local, local: cmdCommandList},
		"config|get":                        {needs: need.Local, local: cmdConfigGet},
		"config|help":                       {needs: need.Local, local: help(configHelp...)},
		"config|resetstat":                  {needs: need.Local, local: cmdConfigResetStat, effects: pipeline.Ordered},
		"config|rewrite":                    {needs: need.Local, local: cmdConfigRewrite},
		"config|set":                        {needs: need.Local, local: cmdConfigSet, effects: pipeline.Ordered},
		"discard":                           {needs: need.Local, local: cmdDiscard},
		"echo":                              {needs: need.Local, local: cmdEcho},
		"eval":                              {needs: need.Leader, admitsItself: true, local: evalCommand("eval"), effects: script},
		"eval_ro":                           {needs: need.Leader, admitsItself: true, local: evalCommand("eval_ro"), effects: script},
		"evalsha":                           {needs: need.Leader, admitsItself: true, local: evalCommand("evalsha"), effects: script},
		"evalsha_ro":                        {needs: need.Leader, admitsItself: true, local: evalCommand("evalsha_ro"), effects: script},
		"exec":                              {needs: need.Leader, local: cmdExec},
		"fcall":                             {needs: need.Leader, admitsItself: true, local: evalCommand("fcall"), effects: script},
		"fcall_ro":                          {needs: need.Leader, admitsItself: true, local: evalCommand("fcall_ro"), effects: script},
		"function|delete":                   {needs: need.Leader, admitsItself: true, local: evalCommand("function|delete"), effects: script},
		"function|flush":                    {needs: need.Leader, admitsItself: true, local: evalCommand("function|flush"), effects: script},
		"function|help":                     {needs: need.Local, local: help(functionHelp...)},
		"function|kill":                     {needs: need.Local, local: cmdScriptKill},
		"function|list":                     {needs: need.Leader, admitsItself: true, local: evalCommand("function|list"), effects: script},
		"function|load":                     {needs: need.Leader, admitsItself: true, local: evalCommand("function|load"), effects: script},
		"function|stats":                    {needs: need.Leader, local: cmdFunctionStats, effects: script},
		"hello":                             {needs: need.Local, local: cmdHello},
		"info":                              {needs: need.Local, local: cmdInfo, effects: pipeline.Ordered},
		"lastsave":                          {needs: need.Local, local: cmdLastSave},
		"latency|doctor":                    {needs: need.Local, local: cmdLatencyDoctor},
		"latency|graph":                     {needs: need.Local, local: cmdLatencyGraph},
		"latency|help":                      {needs: need.Local, local: help(latencyHelp...)},
		"latency|histogram":                 {needs: need.Local, local: cmdEmptyMap},
		"latency|history":                   {needs: need.Local, local: cmdEmpty},
		"latency|latest":                    {needs: need.Local, local: cmdEmpty},
		"latency|reset":                     {needs: need.Local, local: cmdZero},
		"lolwut":                            {needs: need.Local, local: cmdLolwut},
		"memory|help":                       {needs: need.Local, local: help(memoryHelp...)},
		"module|help":                       {needs: need.Local, local: help(moduleHelp...)},
		"module|list":                       {needs: need.Local, local: cmdEmpty},
		"monitor":                           {needs: need.Local, local: cmdMonitor, effects: pipeline.Ordered},
		"multi":                             {needs: need.Local, local: cmdMulti},
		"object|help":                       {needs: need.Local, local: help(objectHelp...)},
		"ping":                              {needs: need.Local, local: cmdPing},
		"psubscribe":                        {needs: need.Local, local: subscribe(pubsub.Pattern), effects: pipeline.Ordered},
		"publish":                           {needs: need.Local, local: publishCommand(false), effects: message},
		"pubsub|channels":                   {needs: need.Local, local: pubsubChannels(pubsub.Channel)},
		"pubsub|help":                       {needs: need.Local, local: help(pubsubHelp...)},
		"pubsub|numpat":                     {needs: need.Local, local: cmdPubsubNumPat},
		"pubsub|numsub":                     {needs: need.Local, local: pubsubNumSub(pubsub.Channel)},
		"pubsub|shardchannels":              {needs: need.Local, local: pubsubChannels(pubsub.Shard)},
		"pubsub|shardnumsub":                {needs: need.Local, local: pubsubNumSub(pubsub.Shard)},
		"punsubscribe":                      {needs: need.Local, local: unsubscribe(pubsub.Pattern), effects: pipeline.Ordered},
		"quit":                              {needs: need.Local, local: cmdQuit},
		"randomkey":                         {needs: need.Read, local: cmdRandomKey, effects: pipeline.Ordered},
		"readonly":                          {needs: need.Local, local: cmdReadOnly},
		"readwrite":                         {needs: need.Local, local: cmdReadWrite},
		"reset":                             {needs: need.Local, local: cmdReset},
		"role":                              {needs: need.Local, local: cmdRole},
		"script|exists":                     {needs: need.Local, local: cmdScriptExists},
		"script|flush":                      {needs: need.Local, local: cmdScriptFlush, effects: pipeline.Ordered},
		"script|help":                       {needs: need.Local, local: help(scriptHelp...)},
		"script|kill":                       {needs: need.Local, local: cmdScriptKill},
		"script|load":                       {needs: need.Local, local: cmdScriptLoad},
		"script|show":                       {needs: need.Local, local: cmdScriptShow},
		"select":                            {needs: need.Local, local: cmdSelect},
		"sentinel|ckquorum":                 {needs: need.Local, local: aboutMaster((*sentinel.Topology).WriteQuorum)},
		"sentinel|get-master-addr-by-name":  {needs: need.Local, local: aboutMaster((*sentinel.Topology).WriteAddress)},
		"sentinel|get-primary-addr-by-name": {needs: need.Local, local: aboutMaster((*sentinel.Topology).WriteAddress)},
		"sentinel|help":                     {needs: need.Local, local: help(sentinelHelp...)},
		"sentinel|master":                   {needs: need.Local, local: aboutMaster((*sentinel.Topology).WriteMaster)},
		"sentinel|masters":                  {needs: need.Local, local: cmdSentinelMasters},
		"sentinel|myid":                     {needs: need.Local, local: cmdClusterMyID},
		"sentinel|primaries":                {needs: need.Local, local: cmdSentinelMasters},
		"sentinel|primary":                  {needs: need.Local, local: aboutMaster((*sentinel.Topology).WriteMaster)},
		"sentinel|replicas":                 {needs: need.Local, local: aboutMaster((*sentinel.Topology).WriteReplicas)},
		"sentinel|sentinels":                {needs: need.Local, local: aboutMaster((*sentinel.Topology).WriteSentinels)},
		"sentinel|slaves":                   {needs: need.Local, local: aboutMaster((*sentinel.Topology).WriteReplicas)},
		"slowlog|get":                       {needs: need.Local, local: cmdSlowlogGet},
		"slowlog|help":                      {needs: need.Local, local: help(slowlogHelp...)},
		"slowlog|len":                       {needs: need.Local, local: cmdZero},
		"slowlog|reset":                     {needs: need.Local, local: cmdOK},
		"spublish":                          {needs: need.Local, local: publishCommand(true), effects: message},
		"ssubscribe":                        {needs: need.Local, local: subscribe(pubsub.Shard), effects: pipeline.Ordered},
		"subscribe":                         {needs: need.Local, local: subscribe(pubsub.Channel), effects: pipeline.Ordered},
		"sunsubscribe":                      {needs: need.Local, local: unsubscribe(pubsub.Shard), effects: pipeline.Ordered},
		"time":                              {needs: need.Local, local: cmdTime},
		"unsubscribe":                       {needs: need.Local, local: unsubscribe(pubsub.Channel), effects: pipeline.Ordered},
		"unwatch":                           {needs: need.Local, local: cmdUnwatch},
		"wait":                              {needs: need.Local, local: cmdWait, effects: pipeline.Ordered},
		"waitaof":                           {needs: need.Local, local: cmdWaitAOF, effects: pipeline.Ordered},
		"watch":                             {needs: need.Leader, local: cmdWatch, effects: pipeline.Ordered},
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
		handlers[command.Lookup("cluster|"+name).ID] = handler{needs: need.Local, local: clustered(cmdClusterRefused)}
	}
	for i := range kv.Commands() {
		bindRow(&kv.Commands()[i])
	}
	for _, s := range command.Specs() {
		for _, k := range append([]*command.Spec{s}, s.Subcommands...) {
			switch h := &handlers[k.ID]; {
			case h.local != nil || len(k.Subcommands) > 0:
			case h.build == nil:
				panic("compat: " + k.Name + " has no handler")
			case k.Is(command.Write):
				h.needs = need.Leader
			default:
				h.needs = need.Read
			}
		}
	}
}

func streamHandler(cmd streamcmd.Command) handler {
	if cmd.Help != nil {
		return handler{needs: need.Local, local: func(c *conn, a [][]byte) { render.Help(&c.w, a[0], cmd.Help()) }}
	}
	return handler{audit: cmd.Audit, effects: cmd.Effects, build: func(c *conn, a [][]byte) (operation.Op, bool) {
		op, err := cmd.Parse(&c.streams, a)
		if err != nil {
			return c.fail(err.Error())
		}
		if c.s.host != nil && op.Query != nil {
			c.s.host.NoteQuery(op.Query)
		}
		return op, true
	}}
}
