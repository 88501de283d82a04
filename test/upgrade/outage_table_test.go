package upgrade

// An outage is a column of the table.
type outage int

const (
	followerDown outage = iota
	noQuorum
	// restarted is noQuorum after a restart of the remaining node.
	restarted
	firstCellDown
	otherCellDown
	outages
)

var outageNames = [outages]string{"a follower down", "no quorum", "no quorum, node restarted", "first cell down", "another cell down"}

// An availability is a row of the table, and of those in docs/operating.md and docs/scaling.md.
type availability struct {
	name string
	// works has a character for each outage: y if all operations succeed, n if none does, - if the row does
	// not apply.
	works string
	// An operation is an HTTP request with its body, Valkey commands separated by semicolons, or a script in
	// outageRun.do. $n is a new number in each outage, and $id a message of the topic t.
	operations []string
}

// upstreamRow is the only row for nodes with --upstream.
const upstreamRow = "Valkey: the upstream"

// A row whose name has one of these endings applies only to such clients.
const (
	anonymously = ", without credentials"
	asStored    = ", with stored credentials"
)

const staleReads = "READONLY; CLIENT CAPA stale; "

var (
	payloadReads = []string{"GET /v1/topics/t/groups/g/parked?stale=true", "GET /v1/topics/t/messages?stale=true",
		"GET /v1/topics/t/messages/$id?stale=true", "GET /v1/console/topics/t/messages/$id/body"}
	staleKeyReads = []string{staleReads + "GET k", staleReads + "XRANGE s - +", staleReads + "HGETALL h", staleReads + "KEYS *", staleReads + "SCAN 0"}
)

// The topics t, small and purged are in the cell that gets the HTTP requests. The topic spread is in all cells.
var availabilities = []availability{
	{"status, metrics, scrubs", "yyyyy", []string{
		"GET /livez", "GET /metrics", "GET /v1/node", "GET /v1/cluster", "GET /v1/cells", "GET /v1/routes", "GET /v1/backup/last",
		"GET /v1/cluster/scrub", "POST /v1/cluster/scrub", "GET /v1/openapi.json"}},
	{"status of regions", "yyyny", []string{"GET /v1/regions"}},
	{"reads with `?stale=true`", "yyyyy", []string{
		"GET /v1/topics?stale=true", "GET /v1/topics/t?stale=true", "GET /v1/topics/t/groups?stale=true",
		"GET /v1/topics/t/groups/g?stale=true", "GET /v1/topics/spread?stale=true"}},
	{"the console's pages", "yyyyy", []string{
		"GET /", "GET /v1/console/status", "GET /v1/console/cluster", "GET /v1/console/overview", "GET /v1/console/topics",
		"GET /v1/console/groups", "GET /v1/console/topics/t"}},
	{"payloads in stale reads and the console" + anonymously, "yyyyy", payloadReads},
	{"payloads in stale reads and the console" + asStored, "ynnyy", payloadReads},
	{"other reads of topics and groups", "ynnyy", []string{
		"GET /v1/topics", "GET /v1/topics/t", "GET /v1/topics/t/groups/g?rates=false", "GET /v1/topics/t/messages", "GET /metrics/topics?match=t"}},
	{"publish, receive, acknowledge", "ynnyy", []string{"consume t", "consume spread", "consume small"}},
	{"create a topic or group, change settings", "ynnny", []string{
		"POST /api/v3/topic/new$n {}", "PUT /v1/topics/t/groups/new$n {}", "POST /api/v3/topic/t/consumer/first$n",
		"POST /api/v3/topic/spread/consumer/first$n", `PATCH /v1/topics/spread/groups/g {"maxDeliveries":1$n}`}},
	{"purge, seek", "ynnny", []string{"POST /v1/topics/purged/purge", `POST /v1/topics/purged/groups/g/seek {"at":"end"}`}},
	{"count, purge or seek a topic that is also in the cell that is down", "---nn", []string{
		"GET /v1/topics/spread", "POST /v1/topics/spread-purged/purge", `POST /v1/topics/spread-purged/groups/g/seek {"at":"end"}`}},
	{"tokens, users, subscriptions, schedules", "ynnny", []string{
		"GET /v1/tokens", "GET /v1/subscriptions", "GET /v1/schedules", `PUT /v1/acl/users/u$n {"rules":["off"]}`, "revoke"}},
	{"backup of the node's cluster", "ynnyy", []string{"POST /v1/backup"}},
	{"Valkey: login, `INFO`, `CLIENT`, `ACL LIST`", "yyy-y", []string{
		"PING", "HELLO 3", "INFO", "ROLE", "CONFIG GET maxmemory", "CLIENT LIST", "CLIENT KILL ID 999999", "ACL LIST", "MULTI; PING; EXEC"}},
	{"Valkey: Pub/Sub, `SCRIPT LOAD`", "yyyny", []string{
		"subscriber", "SUBSCRIBE other", "PUBSUB CHANNELS", "SCRIPT LOAD return(1)", "EVAL return(1) 0"}},
	{"Valkey: stale reads" + anonymously, "yyyny", staleKeyReads},
	{"Valkey: stale reads" + asStored, "ynnny", staleKeyReads},
	{upstreamRow, "yyy-y", []string{"HSET h f v", "MULTI; INCR n; EXEC", "subscriber"}},
	{"Valkey: other reads and writes", "ynnny", []string{
		"GET k", "SET k v", "XADD s * f v", "MULTI; GET k; EXEC", "EVAL return(redis.call('GET','k')) 0"}},
	{"Valkey: changes of users", "ynn-y", []string{"ACL SETUSER v$n off"}},
}
