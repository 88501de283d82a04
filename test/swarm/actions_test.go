package swarm

import (
	"slices"
	"strings"
)

// An action is something that an application, an operator or an accident does.
type action struct {
	name string
	// Exactly one of these is set. app acts on one topic, and world on the installation.
	app   func(*app, args)
	world func(*world, args)
	// params lists the arguments as name=value|value, in brackets if only some profiles have them.
	// An empty value omits the argument. @size draws from thresholds, and @topic, @group and
	// @subscription stand for all rows of a settings table.
	params string
	weight int
	// always keeps the action in every profile. alone keeps it from interrupting a round.
	always, alone bool
	// changes marks an operator's change to a topic, and sudden an accident that can interrupt one.
	changes, sudden bool
	// shapes, if set, lists the shapes that have the action. See also gatewayActions.
	shapes string
	// covers lists the routes that it sends and the CLI commands that send the same, separated by
	// commas. T, G and C abbreviate paths: see abbreviate.
	covers string
}

const (
	anyGroup   = " group=a|a|a|b|c "
	deployment = " [deployment=blue|green] "
	anyMessage = deployment + "[size=@size] [key=k1|k2] [priority=1|3|5] [delay=1|30|3000] [retention=60|3600|600000] [once=new|generated|again|k1|k2] "
	anyNode    = " cell=0|1|2 node=leader|leader|0|1|2"
	anyRead    = " by=GET|GET|MGET|EVAL|EVAL_RO|MULTI "
	anyKey     = " slot=0|0|1|2 "
	// Only these shapes run the binary under test alone.
	unmixed = "one three regions " + celled
	celled  = "cells small-cells"
	routed  = "regional-cells " + celled
)

var actions = []*action{
	// Applications.
	{name: "publish", app: (*app).publish, weight: 8, always: true,
		params: "count=1|2|5" + anyMessage + "[coalesce=c1|c2] [hold=a|b] [durability=all]",
		covers: "POST /api/v3/topic/{topic}"},
	{name: "send", app: (*app).send, covers: "send"},
	{name: "batch", app: (*app).batch, weight: 3, params: "count=2|11|100" + anyMessage,
		covers: "POST /api/v3/topic/{topic}/batch"},
	{name: "receive", app: (*app).receive, weight: 8, always: true,
		params: "count=1|3|10 then=ack|ack-all|release|reject|postpone|snooze-key|return|extend|abandon|sdk [multipart=1] [byID=1] [wait=0|0|0|1]" + anyGroup + deployment,
		covers: "POST C, POST C/id/{messageId}, DELETE C/lease/{receiptHandle}, PATCH C/lease/{receiptHandle}, " +
			"PATCH C/lease/{receiptHandle}/visibility, POST C/acknowledge, receive, ack, extend, release"},
	{name: "consume", app: (*app).consume, weight: 4,
		params: "count=3|5 turns=2|2|3 group=a|b|c|c under=|ordered:1|keyConcurrency:2|maxConcurrency:2|maxDeliveries:2|rate:1/m"},
	{name: "subscribe", app: (*app).subscribe, weight: 5,
		params: "reply=ack|204|413|500|500|503|postpone|close every=|2|3 @subscription batchSize=||3|100 [inlineBytesMax=0]" + anyGroup + deployment,
		covers: "POST /v1/subscriptions, subscription create"},
	{name: "unsubscribe", app: (*app).unsubscribe, params: anyGroup,
		covers: "DELETE /v1/subscriptions/{id}, subscription delete"},
	{name: "deploy", app: (*app).deploy, weight: 6, shapes: "regional-cells " + unmixed,
		covers: "POST /v1/subscriptions/{id}/retire, POST /v1/applications, POST /v1/deployments/{deployment}/hand-over, apply, subscription hand over",
		params: "reply=ack|ack|500 groups=a|a|a,b|b|a," + routeGroup + " vercel=|1 prune=|1|1|1 same=|||1 redrive=|1 backlog=|30|3000|3000 " +
			"late=|1 twice=|||1 handOver=|||url|manifest|command " +
			"in=entry|trigger|groups|api,entry|groups,entry|trigger,groups,entry @subscription"},
	{name: "schedule", app: (*app).schedule, params: "[full=1]", covers: "PUT /v1/schedules/{name}, schedule create"},
	{name: "xadd", app: (*app).xadd, weight: 2, params: "count=1|3|3|20|300 in=pipeline|multi|script [size=@size]"},
	{name: "xreadgroup", app: (*app).xreadgroup, weight: 2, params: "count=1|10" + anyGroup},
	{name: "enqueue", app: (*app).enqueue, weight: 2, params: "count=1|3|200 in=multi|script [size=@size]"},
	{name: "watch", app: (*app).watch, params: "count=1|30|1000 meanwhile=SET|DEL [exists=1] [touch=1]"},
	{name: "eval", app: (*app).eval, params: "library=bit|cjson|cmsgpack|struct"},
	{name: "oversize", app: (*app).oversize, params: "by=rows|entries|heap", shapes: "one three"},
	{name: "load", world: (*world).startLoad, weight: 2, alone: true, shapes: "three upgrade"},
	{name: "broadcast", app: (*app).broadcast, params: "size=@size"},
	{name: "xread", app: (*app).xread, shapes: routed},
	{name: "scan", app: (*app).scan, params: "match=|T:key:*|T:key:[01]|T:key:0", shapes: unmixed},
	{name: "cache", app: (*app).cache, params: anyKey, shapes: unmixed},
	{name: "overwrite", app: (*app).overwrite, weight: 2, params: "count=1|5" + anyKey + anyRead},
	{name: "expire", app: (*app).expire, params: "ms=5|40|300" + anyKey + anyRead},
	{name: "pipeline", app: (*app).pipeline, weight: 2,
		params: anyKey + "count=4|12|40|100 repeat=|5|40 mix=SET,GET|INCR,GET|SET,EVAL|SET,PUBLISH|EVAL,GET|EVAL,PUBLISH|SET,INCR,GET,EVAL,PUBLISH|" +
			"SET|SET-EX|SET,SET,SET-EX,TTL|SET,EXPIRE,EVAL,TTL|SET,SET-EX,SET-KEEPTTL,EXPIRE,PERSIST,DEL,INCR,GET,TTL"},

	// Operators of a topic.
	{name: "configure-topic", app: (*app).configureTopic, changes: true, weight: 2, always: true, params: "@topic",
		covers: "PUT T, PATCH T, topic create, topic set"},
	{name: "configure-group", app: (*app).configureGroup, changes: true, weight: 3, always: true, params: "@group [at=end]" + anyGroup,
		covers: "PUT G, PATCH G, group create, group set"},
	{name: "join", app: (*app).join, changes: true, weight: 4, params: "by=receive|receive|put"},
	{name: "inspect", app: (*app).inspect, weight: 2},
	{name: "seek", app: (*app).seek, changes: true, params: "at=beginning|end" + anyGroup, covers: "POST G/seek, group seek"},
	{name: "purge", app: (*app).purge, changes: true, weight: 2, covers: "POST T/purge, topic purge"},
	{name: "delete-topic", app: (*app).deleteTopic, changes: true, covers: "DELETE T, topic delete"},
	{name: "delete-group", app: (*app).deleteGroup, changes: true, params: anyGroup, covers: "DELETE G, group delete"},
	{name: "dead-letters", app: (*app).deadLetters, params: "do=redrive|redrive|drop [key=k1|k2]" + anyGroup,
		covers: "POST G/parked/redrive, POST G/parked/drop, parked redrive, parked drop"},
	{name: "configure-key", app: (*app).configureKey, changes: true, weight: 2, params: "key=k1|k2 paused=1|1|0 concurrency=||0|1|3" + anyGroup,
		covers: "PATCH G/key, key pause, key resume, key set"},
	{name: "erase", app: (*app).erase, changes: true, params: "key=k1|k2", covers: "POST T/erase, key erase"},
	{name: "undelay", app: (*app).undelay, params: "do=cancel|move",
		covers: "DELETE T/messages/{messageId}, PATCH T/messages/{messageId}, message cancel, message move"},
	{name: "token", app: (*app).token, weight: 4, params: "do=create|revoke", shapes: "one three upgrade " + celled,
		covers: "POST /v1/tokens, DELETE /v1/tokens/{name}, token create, token revoke"},
	{name: "route", app: (*app).route, changes: true, weight: 3, always: true, params: "to=0|1|2|all|all|1,2|2,1,0 once=|new under=|||maxConcurrency:2|rate:1/m", shapes: routed,
		covers: "POST T/move, POST T/spread, topic move, topic spread"},
	{name: "pin", app: (*app).pin, params: "do=pin|unpin", shapes: routed, covers: "POST T/pin, POST T/unpin, topic pin, topic unpin"},

	// Operators of the installation.
	{name: "advance", world: (*world).advance, weight: 6, always: true, params: "seconds=2|61|61|200|200|700|4000|90000",
		covers: "POST /v1/clock/advance"},
	{name: "heal", world: (*world).heal, weight: 2, always: true, alone: true},
	{name: "doctor", world: (*world).doctor},
	{name: "transfer", world: (*world).transfer, params: anyNode, shapes: "three cells upgrade",
		covers: "POST /v1/cluster/transfer, cluster transfer"},
	{name: "rotate-leader", world: (*world).rotateLeader, weight: 4, always: true, alone: true, shapes: "three cells",
		params: "count=10|20"},
	{name: "scrub", world: (*world).scrub, params: "cell=0|1|2", covers: "POST /v1/cluster/scrub, cluster scrub"},
	{name: "reload", world: (*world).reload, weight: 3, alone: true, params: anyNode + "|all|all", shapes: unmixed},
	{name: "back-up", world: (*world).backUp, alone: true, shapes: unmixed, covers: "POST /v1/backup, backup create"},
	{name: "recover", world: (*world).recoverCluster, alone: true, params: anyNode, shapes: "three cells", covers: "cluster recover"},
	{name: "snapshot", world: (*world).snapshot, alone: true, params: "cell=0|1|2", shapes: "three cells"},
	{name: "restore", world: (*world).restore, weight: 2, alone: true, params: "cell=0|1|2 old=|1 returns=|1", shapes: unmixed,
		covers: "POST /v1/cluster/members, POST /v1/cells/tokens, POST /v1/cells/join, " +
			"backup restore, cluster add, cell add, cell token, cell join"},
	{name: "upgrade", world: (*world).upgrade, weight: 6, always: true, shapes: "upgrade",
		covers: "POST /v1/cluster/finalize, cluster finalize"},
	{name: "drain", world: (*world).drain, params: "cell=1|2 do=drain|drain|resume", shapes: routed,
		covers: "POST /v1/cells/{id}/drain, POST /v1/cells/{id}/resume, cell drain, cell resume"},
	{name: "balancer", world: (*world).balancer, weight: 3, params: "log=50000|150000|500000", shapes: routed,
		covers: "PATCH /v1/cells, cell balancer"},
	{name: "remove-cell", world: (*world).removeCell, weight: 3, alone: true, params: "by=force|force|drain returns=|1", shapes: celled,
		covers: "POST /v1/cells/{id}/remove, cell remove"},
	{name: "configure-gateways", world: (*world).configureGateways, always: true, alone: true, shapes: "gateway",
		params: "maxDeliveries=0|1|2|2|3 park=0|1|2"},

	// Accidents.
	{name: "kill", world: (*world).kill, sudden: true, weight: 4, always: true, params: anyNode + "|majority|all [restart=1] [gently=1]"},
	{name: "pause", world: (*world).pause, sudden: true, params: anyNode, shapes: "three cells upgrade"},
	{name: "silence", world: (*world).silence, weight: 2, alone: true, params: anyNode + " starve=|2|4", shapes: "three cells upgrade"},
	{name: "partition", world: (*world).partition, sudden: true, weight: 3, params: anyNode + "|all [from=own|others]",
		shapes: "three upgrade " + routed},
	{name: "flap", world: (*world).flap, weight: 4, always: true, alone: true, shapes: "three",
		params: "node=leader|leader|leader|0|1 by=kill|pause|partition|partition|partition"},
	{name: "move-connections", world: (*world).moveConnections, weight: 2, alone: true, shapes: "three",
		params: "node=leader|leader|leader|0|1 by=kill|stop|pause|partition", covers: "connect"},
	{name: "delay", world: (*world).delay, sudden: true, weight: 3, shapes: "three " + routed,
		params: anyNode + " direction=in|out ms=|20|300|1500 peer=||0|1|5 connection=|||0|1|2|3|4|5|6|7"},
	{name: "interrupt-upstream", world: (*world).interruptUpstream, weight: 4, always: true, shapes: "gateway",
		params: "by=kill|cut|silence node=0|1"},
	{name: "outage", world: (*world).outage, sudden: true, weight: 4, always: true, shapes: routed,
		params: "cell=0|1|1|2|2 by=kill|partition|partition"},
	{name: "isolate", world: (*world).isolate, weight: 3, alone: true, shapes: celled,
		params: "cell=0|0|1|2 by=kill|partition|fill spread=|1 maxConcurrency=0|2"},
	{name: "hide", world: (*world).hide, weight: 2, alone: true, shapes: "regional-cells " + unmixed,
		params: anyNode + "|all file=pack|pack|table at=0|37|99 [unreadable=1]"},
	{name: "damage", world: (*world).damage, weight: 2, alone: true, shapes: "one three " + celled,
		params: anyNode + "|majority|all file=pack|table|log second=pack|table|log at=0|13|37|71|99"},
	{name: "fill", world: (*world).fill, weight: 2, params: anyNode + "|all free=0|1|20|70", shapes: "regional-cells " + unmixed},
	{name: "hang", world: (*world).hang, sudden: true, weight: 2, alone: true, params: "while=||leading|leading|installing", shapes: "three"},
	{name: "slow-disk", world: (*world).slowDisk, weight: 2, alone: true, params: anyNode + " ms=80|300|700 until=|out|out", shapes: "three"},
	{name: "wrong-date", world: (*world).wrongDate, weight: 2, alone: true, shapes: "three cells",
		params: anyNode + "|majority|all hours=1|24|9000 slow=||1 reset=|1", covers: "POST /v1/cluster/reset-date, cluster reset date"},
	{name: "block-log", world: (*world).blockLog, alone: true, params: anyNode + "|all", shapes: "three"},
	{name: "wipe", world: (*world).wipe, alone: true, params: anyNode, shapes: "three cells",
		covers: "POST /v1/cluster/members/{id}/replace, cluster replace"},
	{name: "exchange", world: (*world).exchange, weight: 2, alone: true, params: anyNode + " wipe=|1", shapes: "three cells"},
	{name: "roll-back", world: (*world).rollBack, weight: 4, alone: true, params: anyNode + " outage=|1|1", shapes: "three cells"},
}

func findAction(name string) *action {
	if i := slices.IndexFunc(actions, func(a *action) bool { return a.name == name }); i >= 0 {
		return actions[i]
	}
	return nil
}

func (a *action) fits(shape string) bool {
	if shape == "gateway" {
		return a.shapes == shape || slices.Contains(gatewayActions, a.name)
	}
	return a.shapes == "" || slices.Contains(strings.Fields(a.shapes), shape)
}
