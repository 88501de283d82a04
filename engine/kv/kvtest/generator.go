// Package kvtest generates random data commands for tests that compare Tercet with a real server.
package kvtest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
)

// A template is a command whose lower-case words are drawn by Generator.word. a|b is a choice, [a b] is optional, and
// {a b} is repeated. A leading ! marks what Redis 7.0 lacks or does differently.
var templates = []string{
	"SET str text [NX|XX] [GET] [EX|PX|EXAT|PXAT ttl] [KEEPTTL]", "!SET str text IFEQ text [GET] [NX|XX]", "SET str num", "SET str float", "SETNX str text",
	"SETEX|PSETEX str ttl text", "GETSET|APPEND str text", "GET|GETDEL|STRLEN|INCR|DECR str", "GET|STRLEN str", "!GETEX str [EX|PX|EXAT|PXAT ttl] [PERSIST]",
	"GETEX str [PERSIST]", "INCRBY|DECRBY str num", "INCRBYFLOAT str float", "MSET|MSETNX {str text}", "MGET {str} list", "GETRANGE|SUBSTR str index index",
	"SETRANGE str offset text", "LCS dna1 dna2|str [LEN] [IDX] [MINMATCHLEN num] [WITHMATCHLEN]", "MSET dna1 dna dna2 dna",

	"HSET|HMSET hash {member text}", "HSET hash {member num}", "HSET hash {member float}", "HSETNX hash member text", "HGET|HEXISTS|HSTRLEN hash member",
	"HMGET|HDEL hash {member}", "HGETALL|HKEYS|HVALS|HLEN hash", "HINCRBY hash member num", "HINCRBYFLOAT hash member float",
	"HRANDFIELD hash all [WITHVALUES]", "HRANDFIELD nokey [num]", "HSCAN hash 0 COUNT 1000000 [MATCH glob]", "!HSCAN hash 0 COUNT 1000000 NOVALUES|NOSCORES",

	"LPUSH|RPUSH list {member}", "LPUSH|RPUSH list {member}", "LPUSH|RPUSH|LPUSHX|RPUSHX list {member}", "LPOP|RPOP list [num]", "LLEN list",
	"LRANGE list index index", "LRANGE list 0 -1", "LINDEX list index", "LSET list index member", "LINSERT list BEFORE|AFTER member member",
	"LREM list index member", "LTRIM list num index", "LPOS list member [COUNT num] [MAXLEN index]", "!LPOS list member RANK index [COUNT num] [MAXLEN num]",
	"RPOPLPUSH list list", "LMOVE list list LEFT|RIGHT LEFT|RIGHT", "LMPOP numkeys:list LEFT|RIGHT [COUNT num]", "BLPOP|BRPOP list list timeout",
	"BRPOPLPUSH list list timeout", "BLMOVE list list LEFT|RIGHT LEFT|RIGHT timeout", "BLMPOP timeout numkeys:list LEFT|RIGHT [COUNT num]",

	"SADD set {member}", "SADD set {member}", "SADD set {num}", "SREM|SMISMEMBER set {member}", "SISMEMBER set member", "SCARD|SMEMBERS set", "SMOVE set set member",
	"SINTER|SUNION|SDIFF set [set] [set]", "SINTERSTORE|SUNIONSTORE|SDIFFSTORE set set [set] [set]", "SINTERCARD numkeys:set [LIMIT num]",
	"SRANDMEMBER|SRANDMEMBER|SPOP set all", "SRANDMEMBER|SPOP nokey [num]", "SSCAN set 0 COUNT 1000000 [MATCH glob]",

	"ZADD zset {score member}", "ZADD zset {score member}", "ZADD zset [NX|XX] [GT|LT] [CH] {score member}", "ZADD zset [NX|XX] [GT|LT] INCR score member",
	"ZINCRBY zset score member", "ZREM|ZMSCORE zset {member}", "ZSCORE|ZRANK|ZREVRANK zset member", "!ZRANK|ZREVRANK zset member WITHSCORE", "ZCARD zset",
	"ZCOUNT|ZCOUNT|ZREMRANGEBYSCORE zset limit limit", "ZREMRANGEBYRANK zset index index", "ZRANGE zset 0 -1 WITHSCORES",
	"ZRANGE zset index index [REV] [WITHSCORES]", "ZRANGE zset 0 -1 LIMIT num index", "ZREVRANGE zset index index [WITHSCORES]",
	"ZRANGE zset limit limit BYSCORE [REV] [LIMIT num index] [WITHSCORES]", "ZRANGEBYSCORE|ZREVRANGEBYSCORE zset limit limit [WITHSCORES] [LIMIT num index]",
	"ZRANGESTORE zset zset index index [REV]", "ZRANGESTORE zset zset limit limit BYSCORE [REV] [LIMIT num index]",
	"ZADD lex {0 member}", "ZLEXCOUNT|ZLEXCOUNT|ZREMRANGEBYLEX lex edge edge", "ZRANGEBYLEX|ZREVRANGEBYLEX lex edge edge [LIMIT num index]",
	"ZRANGE lex edge edge BYLEX [REV] [LIMIT num index] [WITHSCORES]", "ZRANGESTORE zset lex edge edge BYLEX [REV]",
	"ZPOPMIN|ZPOPMAX zset [num]", "BZPOPMIN|BZPOPMAX zset zset timeout", "ZMPOP numkeys:zset MIN|MAX [COUNT num]", "BZMPOP timeout numkeys:zset MIN|MAX [COUNT num]",
	"ZUNION|ZINTER 2 zset zset|set [WEIGHTS weight weight] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", "ZUNION|ZINTER|ZDIFF numkeys:zset [WITHSCORES]",
	"ZUNIONSTORE|ZINTERSTORE zset 2 zset|set zset [WEIGHTS weight weight] [AGGREGATE SUM|MIN|MAX]", "ZDIFFSTORE zset 2 zset|set zset|set",
	"ZINTERCARD numkeys:zset [LIMIT num]", "ZRANDMEMBER zset all", "ZRANDMEMBER lex all WITHSCORES", "ZRANDMEMBER nokey [num]",
	"ZSCAN lex 0 COUNT 1000000 [MATCH glob]", "!ZSCAN zset 0 COUNT 1000000 NOSCORES",

	"SORT|SORT_RO list|set|zset ALPHA [DESC] [LIMIT num index] [GET #] [GET str*] [GET hash*->1]", "!SORT list|set|zset [BY str*|hash*->2] [ASC|DESC] [STORE list]",
	"SORT list|zset BY nosort [DESC] [LIMIT num num] STORE list", "SORT set BY nosort [GET str*] STORE list",
}

// levelFourTemplates are the commands of feature level 4. In counted:{a b}, the number of repetitions comes first.
var levelFourTemplates = []string{
	"!DELIFEQ str text", "!MSETEX counted:{str text} [NX|XX] [EX|PX|EXAT|PXAT ttl] [KEEPTTL]", "MSET {sortable0|sortable1|sortable2 num|float|text}",
	"SET|APPEND str blob", "SETRANGE str byteoffset blob|text", "GETRANGE str byteoffset byteoffset", "HSET hash {member blob}", "LPUSH|RPUSH list {blob}",
	"LSET list index blob", "LREM list index blob", "LINSERT list BEFORE|AFTER blob blob|member", "LPOS list blob",

	"SETBIT str bitoffset bit", "SETBIT str bitoffset bit", "GETBIT str bitoffset", "BITCOUNT str", "!BITCOUNT str index|bitoffset [index|bitoffset] [BYTE|BIT]",
	"!BITPOS str bit [index|bitoffset] [index|bitoffset] [BYTE|BIT]", "BITOP AND|OR|XOR str str [str] [str]", "BITOP NOT str str [str]",
	"BITFIELD str {OVERFLOW WRAP|SAT|FAIL SET|INCRBY encoding fieldoffset integer}", "BITFIELD str [INCRBY encoding fieldoffset integer] [GET encoding fieldoffset]",
	"BITFIELD_RO str {GET encoding fieldoffset}", "BITFIELD_RO str SET encoding fieldoffset integer",

	"PFADD hll {member}", "PFADD hll|dna1 [member]", "PFCOUNT hll [hll] [hll|list]", "PFMERGE hll [hll] [hll|list]", "STRLEN hll",

	"!HEXPIREAT|HPEXPIREAT hash deadline [NX|XX] [GT|LT] FIELDS counted:{member}", "!HEXPIREAT|HPEXPIREAT hash deadline FIELDS counted:{member}",
	"!HEXPIRE|HPEXPIRE hash 0|-1|x [NX|XX] FIELDS counted:{member}", "!HEXPIRETIME|HPEXPIRETIME|HPERSIST|HGETDEL hash FIELDS counted:{member}",
	"!HPEXPIRETIME hash FIELDS counted:{member}", "!HTTL|HPTTL nokey|hll FIELDS counted:{member}", "!HGETEX hash [EXAT|PXAT deadline] [PERSIST] FIELDS counted:{member}",
	"!HSETEX hash [NX|XX] [FNX|FXX] [EXAT|PXAT deadline] [KEEPTTL] FIELDS counted:{member text}", "!HSETEX hash EXAT|PXAT deadline FIELDS counted:{member blob|num}",
}

// Generator draws commands that meet often: there are two keys of each type, and few members.
type Generator struct {
	Rand *rand.Rand
	// Large makes collections too large for a key's header.
	Large bool
	// Old keeps to what Redis 7.0 does as Valkey does.
	Old bool
	// LevelThree keeps to the commands of feature level 3.
	LevelThree bool
}

// Command returns a command whose reply is determined, apart from what Unordered reports. It blocks for a millisecond at most.
func (g *Generator) Command() []string {
	choices := templates
	if !g.LevelThree && g.chance(25) {
		choices = levelFourTemplates
	}
	template, newer := strings.CutPrefix(g.pick(choices...), "!")
	if newer && g.Old {
		return g.Command()
	}
	args := g.expand(template)
	if !g.LevelThree {
		g.avoidQuirks(args)
	}
	if g.chance(4) && !g.Old && !slices.Contains(exact, args[0]) {
		// Break the syntax.
		switch at := 1 + g.Rand.IntN(len(args)); {
		case at == len(args) && args[1] != "lex":
			args = append(args, "BOGUS")
		case at < len(args) && at > 1 && args[0][0] != 'B' && args[1] != "lex":
			args = args[:at]
		}
	}
	if g.chance(5) {
		args[0] = strings.ToLower(args[0])
	}
	return args
}

// avoidQuirks replaces the arguments that can reach two differences in docs/valkey-differences.md.
func (g *Generator) avoidQuirks(args []string) {
	for i := 1; i < len(args); i++ {
		switch {
		// SORT in Valkey reads a value only up to a NUL byte, with which SETRANGE and SETBIT pad str. A stored result may be sorted later.
		case args[i] == "str*" && (args[i-1] == "BY" || slices.Contains(args, "STORE")):
			args[i] = "sortable*"
		// Valkey 9.1 counts a negative offset from the end in a skip list, which even a small sorted set can be.
		case args[i] == "-1" && args[i-1] == "LIMIT" && strings.Contains(args[0], "RANGE") && !g.Old:
			args[i] = "0"
		}
	}
}

// exact are the commands that would give an undetermined reply without some of their arguments.
var exact = []string{"HRANDFIELD", "SRANDMEMBER", "ZRANDMEMBER", "SPOP", "HSCAN", "SSCAN", "ZSCAN", "SORT", "SORT_RO"}

// Unordered describes a reply whose order is unspecified: its array consists of groups of so many items, which may be 0.
// The array of a SCAN command is its second item. In RESP3, a pair that is an array counts as one item.
func Unordered(args []string) (group int) {
	has := func(option string) bool { return slices.Contains(args, option) }
	switch strings.ToUpper(args[0]) {
	case "HGETALL":
		return 2
	case "HSCAN", "ZSCAN":
		if has("NOVALUES") || has("NOSCORES") {
			return 1
		}
		return 2
	case "HRANDFIELD", "ZRANDMEMBER":
		if has("WITHVALUES") || has("WITHSCORES") {
			return 2
		}
		return 1
	case "HKEYS", "HVALS", "SMEMBERS", "SINTER", "SUNION", "SDIFF", "SPOP", "SRANDMEMBER", "SSCAN":
		return 1
	}
	return 0
}

// SameScore reports whether two texts in the replies to a sorted-set command are the same score. Redis 7.0 prints 17 digits, and
// Tercet the fewest below feature level 5.
func SameScore(command, ours, theirs string) bool {
	a, errA := strconv.ParseFloat(ours, 64)
	b, errB := strconv.ParseFloat(theirs, 64)
	return strings.ContainsAny(command[:2], "zZ") && errA == nil && errB == nil && a == b && len(theirs) >= 17 && strings.Contains(theirs, ".")
}

func (g *Generator) pick(list ...string) string { return list[g.Rand.IntN(len(list))] }

func (g *Generator) chance(percent int) bool { return g.Rand.IntN(100) < percent }

func (g *Generator) expand(template string) (args []string) {
	for template != "" {
		var part string
		var counted bool
		template, counted = strings.CutPrefix(template, "counted:")
		switch template[0] {
		case '[':
			part, template, _ = strings.Cut(template[1:], "]")
			if g.chance(40) {
				args = append(args, g.expand(part)...)
			}
		case '{':
			part, template, _ = strings.Cut(template[1:], "}")
			n := 1 + g.Rand.IntN(4)
			if g.Large && g.chance(30) {
				n = 1 + g.Rand.IntN(400)
			}
			if strings.Contains(part, "blob") || part == "str" { // the reply to MGET must fit a transaction
				n = min(n, 4)
			}
			if counted {
				args = append(args, g.pickIf(g.chance(4), g.pick("0", "-1", "x", "1000"), strconv.Itoa(n)))
			}
			// Many items would nearly always contain an invalid one.
			for range n {
				args = append(args, g.expand(strings.ReplaceAll(part, "score", g.pickIf(n > 4, "plain", "score")))...)
			}
		default:
			part, template, _ = strings.Cut(template, " ")
			if kind, counted := strings.CutPrefix(part, "numkeys:"); counted {
				args = append(args, g.numKeys(kind)...)
			} else {
				args = append(args, g.word(g.pick(strings.Split(part, "|")...)))
			}
		}
		template = strings.TrimLeft(template, " ")
	}
	return args
}

func (g *Generator) pickIf(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
}

func (g *Generator) numKeys(kind string) []string {
	n := 1 + g.Rand.IntN(3)
	args := []string{g.pickIf(g.chance(5), g.pick("0", "-1", "x", "100"), strconv.Itoa(n))}
	for range n {
		args = append(args, g.word(kind))
	}
	return args
}

// span is the number of different members, scores and indexes.
func (g *Generator) span() int {
	if g.Large {
		return 1000
	}
	return 8
}

func (g *Generator) word(name string) string {
	odd := g.chance(8)
	switch name {
	case "str", "hash", "list", "set", "zset":
		if odd {
			name = g.pick("str", "hash", "list", "set", "zset")
		}
		return name + g.pick("1", "1", "2")
	case "member":
		n := g.Rand.IntN(g.span())
		return [...]string{"", "m", "", "m\x01\xff"}[n%4] + strconv.Itoa(n) + strings.Repeat("x", []int{0, 0, 0, 0, 0, 0, 0, 0, 29, 40, 300}[n%11]+n/990*3000)
	case "text":
		return g.pickIf(odd && g.Large, strings.Repeat("long", 1100), g.pick("", "a", "a", "b\r\n", "hello", "12"))
	case "hll":
		return g.pickIf(odd, "nokey2", name+g.pick("1", "2"))
	case "blob":
		return strings.Repeat(g.pick("blob", "\xff\xff\xff\xff"), []int{1, 1024, 1025, 4096, 4097, 10000}[g.Rand.IntN(6)])
	case "byteoffset":
		return g.pick("0", "3", "4095", "4096", "16383", "16384", "32760", "70000", "-1", "-16385")
	case "bitoffset":
		return g.pickIf(odd, g.pick("-1", "x", "#1", "4294967296"), strconv.Itoa([]int{0, 0, 0, 32700, 131000, 400000}[g.Rand.IntN(6)]+g.Rand.IntN(150)))
	case "bit":
		return g.pickIf(odd, g.pick("2", "-1", "x"), g.pick("0", "1"))
	case "encoding":
		return g.pickIf(g.chance(1), g.pick("u64", "i0", "i65", "8", ""), g.pick("i1", "u1", "u2", "i5", "u8", "i8", "u16", "i33", "u63", "i63", "i64"))
	case "fieldoffset":
		return g.pickIf(g.chance(1), g.pick("-1", "#", "#-1", "4294967296"), g.pick("0", "0", "3", "#1", "#2", "131060"))
	case "integer":
		// Below -2^62, Valkey's test for an overflow of SET overflows itself.
		return g.pick("0", "1", "-1", "7", "-100", "255", "65535", "4611686018427387904", "-4611686018427387904", "9223372036854775807")
	case "deadline":
		return g.pickIf(odd, g.pick("0", "1", "-1", "x"), g.pick("99999999999000", "99999999999499", "99999999999500"))
	case "dna":
		text := make([]byte, g.Rand.IntN(30))
		for i := range text {
			text[i] = "ACGT"[g.Rand.IntN(4)]
		}
		return string(text)
	case "num":
		return g.pickIf(odd, g.pick("-1", "100", "x", "", "1.5", "01", "+1", "9223372036854775807", "9223372036854775808"), strconv.Itoa(g.Rand.IntN(5)))
	case "index":
		return g.pickIf(odd, g.pick("x", "", "0", "-1", "1000000", "-1000000"), strconv.Itoa(g.Rand.IntN(2*g.span())-g.span()))
	case "offset":
		return g.pick("0", "1", "7", "5000", "-1", "x")
	case "all":
		return g.pickIf(odd, g.pick("0", "x"), "1000000")
	case "ttl":
		return g.pickIf(odd, g.pick("0", "-1", "x", "9223372036854775807"), "99999999999999")
	case "timeout":
		return g.pickIf(odd, g.pick("-1", "x", ""), "0.001")
	case "glob":
		return g.pick("*", "m*", "?", "*[12]", "")
	case "float":
		return g.pickIf(odd, g.pick("x", "", "inf", "nan", " 1", "1 ", "1e5000", "1e400", "0x1p-2", "1_0"), g.pick("0.1", "0.2", "-3", "1e3", "5.0e-7", "-0", ".5", "1e17", "3.0"))
	case "plain":
		return strconv.FormatFloat(float64(g.Rand.IntN(2*g.span())-g.span())/2, 'f', -1, 64)
	case "weight":
		return g.pick("1", "2", "3", "0.5", "x")
	case "score":
		return g.score(odd)
	case "limit":
		return g.pick("", "", "(") + g.pickIf(g.chance(30), g.pick("-inf", "+inf", "inf"), g.pickIf(odd, g.pick("x", "nan", "1e3"), g.word("plain")))
	case "edge":
		return g.pickIf(g.chance(30), g.pick("-", "+", "-", "+", "", "a", "[", "(", "+a"), g.pick("[", "(")+g.word("member"))
	}
	return name
}

func (g *Generator) score(odd bool) string {
	switch {
	case odd:
		return g.pick("inf", "-inf", "+Infinity", "nan", "x", "", " 1", "1e999", "1e3", "7365287936000001")
	case !g.Old && g.chance(15):
		return fmt.Sprintf("%.*g", 1+g.Rand.IntN(8), (g.Rand.Float64()-0.5)*math.Pow(10, float64(g.Rand.IntN(24)-12)))
	}
	return g.word("plain")
}
