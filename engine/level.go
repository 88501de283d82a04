package engine

// levelThree is the first feature level above the released one (2). Replicated behaviour that a level-2 node would apply
// differently is enabled only from this level on. engine/DESIGN.md lists what each level enables.
const levelThree = 3
