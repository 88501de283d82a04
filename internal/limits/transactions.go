package limits

// Limits on Valkey commands, scripts and transactions, from feature level 4.
const (
	// TransactionBytesMax bounds a command, a script's arguments or a transaction, and likewise its reply.
	TransactionBytesMax = 320 << 20
	// CommandArgumentsMax bounds the arguments of a command.
	CommandArgumentsMax = 1 << 22
	// TransactionRowBytesMax bounds the stored rows that a command, script or transaction changes. Each row counts about 100 bytes more.
	TransactionRowBytesMax = 768 << 20
	// TransactionStreamBytesMax bounds the stream commands of a script, or of a transaction that is too large for one apply step.
	TransactionStreamBytesMax = 3 << 20
	// TransactionLargeEntriesMax bounds the entries that such a script or transaction adds to streams beyond TransactionStreamBytesMax.
	TransactionLargeEntriesMax = 16
	// CommandWorkMax bounds the work of a Valkey command, which is counted as the bytes it reads plus fixed amounts per row and element.
	CommandWorkMax = 2 << 30
	// TransactionWorkMax bounds the work of all commands of a script or transaction. The first 16 KiB of each are not counted.
	TransactionWorkMax = 8 << 30
	// StepWorkMax bounds the work of a command or transaction that runs under the engine's lock. Larger writes run on the leader alone, and
	// larger reads on a snapshot. A log entry takes no more of them once it has done this much.
	StepWorkMax = 4 << 20
)
