/* protect_locks() for one key: N servers, 2 clients, unbounded discrete time, any number of faults.
 * Without -D flags this is the shipped protocol. check.py lists the variants and runs them.
 *
 * Checked: (1) two clients never have a valid lease at once; (2) a hold is never confirmed after another client
 * was granted the lock in between (a late reply can revive a lease whose end nobody has seen yet).
 *
 * The adversary is stronger than real servers. Any server may become a primary at any time, with any value and
 * TTL in the key, and with an old term. Any server may follow any primary. Each command may go to any server,
 * and every step may be delayed or lost. TERM always finds enough replicas connected, because backups and dead
 * connections count too; its checks of them only withhold locks.
 *
 * Left out: clock drift and rounding, the queue's order, cluster slots, replicas above 1, a second command in
 * flight for one token (the watchdog thread obeys the same rules), liveness, and the code itself. A local
 * hand-off keeps the token and the lease, so it changes no state here. TERM and the reading of its reply are one
 * step: reading later only makes the term look younger and the lease shorter. */

#ifndef N /* 2 to 4 */
#define N 3
#endif
#ifndef REPLICAS /* 0 or 1 */
#define REPLICAS 1
#endif
#ifndef OTHER_REPLICAS /* of the clients of other keys, which share the term's record */
#define OTHER_REPLICAS REPLICAS
#endif
#ifndef GRACE
#define GRACE 2
#endif
#define SHORT (GRACE - 1)
#define LONG (GRACE + 1)
#define OLD (2 * GRACE) /* no rule distinguishes older terms */
#define STALE 3         /* a key that nobody has read yet: it turns out to be whatever suits the first reader */
#define BIT(s) (1 << (s))
#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#ifdef NO_CAP
#define CAP LONG
#else
#define CAP GRACE /* P3 */
#endif

#ifdef RENEW_AFTER_GAP
#define MAY_SEND true
#else
#define MAY_SEND (!held[c] || valid[c] > 0) /* P1 */
#endif
#ifdef SENT_BEFORE_TERM
#define RENEWAL_COUNTS held[c]
#else
#define RENEWAL_COUNTS (held[c] && term[s] - 1 >= age[c]) /* P1 */
#endif
#if defined(NO_GRACE)
#define GRANT_COUNTS (term[s] - 1 >= age[c])
#elif defined(GRACE_ONE_SHORT)
#define GRANT_COUNTS (term[s] - 1 >= age[c] + GRACE - 1)
#elif defined(GRACE_AT_REPLY)
#define GRANT_COUNTS (term[s] - 1 >= GRACE)
#else
#define GRANT_COUNTS (term[s] - 1 >= age[c] + GRACE) /* P2 */
#endif
#if REPLICAS == 0
#define NEEDS_WAIT false
#elif defined(NO_WAIT_FOR_RENEWALS)
#define NEEDS_WAIT !held[c]
#elif defined(NO_WAIT_FOR_GRANTS)
#define NEEDS_WAIT held[c]
#else
#define NEEDS_WAIT true
#endif

/* The parts of a term's identity. The model stores only which of them differ from the record. */
#define RUN_ID 1
#define REPLICATION_ID 2
#define ATTACHMENTS 4  /* sync_full + sync_partial_ok */
#define ROLE_CHANGES 8 /* commandstats, or the cluster epoch */
#define SECOND_ID 16   /* is set; the record does not have it */
#define RECOUNTING 32  /* no part: the attachments were reset, so their count may reach the recorded one again */
#ifndef IGNORED        /* the parts that a mutant does not compare */
#define IGNORED 0
#endif
#define DIFFERS(x, parts) (changed[x] & (parts) & ~(IGNORED))

/* Servers. A replica's data is not stored, because a promotion chooses it freely. */
bit primary[N];
byte key[N], ttl[N]; /* 0, the client's number + 1, or STALE */
byte term[N];        /* 0: there is no record; else 1 + its age */
byte changed[N];     /* parts of the identity */
byte follows[N];     /* 1 + the primary that it is attached to */

/* Clients. */
#define IDLE 0
#define SENT 1
#define EXECUTED 2
#define ACKNOWLEDGED 3
bit held[2], overtaken[2];
byte valid[2];                          /* ticks for which is_locked() stays true */
byte phase[2], at[2], age[2], lease[2]; /* the command in flight */

byte c, s, r, i, j; /* scratch; 0 between steps */

inline any_server(x) {
    if
    :: x = 0
    :: x = 1
    :: N > 2 -> x = 2
    :: N > 3 -> x = 3
    fi
}
inline any_client() { if :: c = 0 :: c = 1 fi }
inline drop(x) { phase[x] = IDLE; at[x] = 0; age[x] = 0; lease[x] = 0 }

inline confirm(ticks) {
    if
    :: ticks > 0 ->
        if :: !held[c] -> held[c] = 1; overtaken[1 - c] = held[1 - c] :: else fi;
        valid[c] = MAX(valid[c], ticks);
        assert(valid[1 - c] == 0); /* (1) */
        assert(!overtaken[c])      /* (2) */
    :: else
    fi
}

/* The script `term` of src/resp/scripts.c, on a primary. */
inline run_term(x, replicas) {
    if
    :: term[x] > 0 && !DIFFERS(x, RUN_ID | REPLICATION_ID | (replicas > 0 -> ATTACHMENTS : 0))
    :: else ->
        if
        :: replicas == 0 && term[x] > 0 && !DIFFERS(x, RUN_ID | ROLE_CHANGES | SECOND_ID) ->
            printf("the term of %d continues with another replication ID\n", x);
#ifdef KEPT_TERM_RECORDS_ATTACHMENTS
            changed[x] = 0
#else
            changed[x] = changed[x] & (ATTACHMENTS | RECOUNTING)
#endif
        :: else ->
            printf("the term of %d begins\n", x);
            term[x] = 1;
            changed[x] = (changed[x] & SECOND_ID) | (replicas == 0 -> ATTACHMENTS : 0)
        fi
    fi
}

/* Its clients may stay connected. */
inline step_down(x) {
    primary[x] = 0; key[x] = 0; ttl[x] = 0; term[x] = 0; changed[x] = 0; follows[x] = 0;
    for (j : 0 .. N - 1) { if :: follows[j] == 1 + x -> follows[j] = 0 :: else fi }
}

/* The worst record is an old one that differs only in `parts`. */
inline start_as_primary(parts) {
    step_down(s); primary[s] = 1; key[s] = STALE; term[s] = 1 + OLD; changed[s] = parts
}
#define RESTARTED (RUN_ID | ATTACHMENTS | RECOUNTING) /* a cluster node may keep its replication ID */
#define PROMOTED (REPLICATION_ID | ROLE_CHANGES | SECOND_ID)

/* With replicas=0, the guarantee requires that the former primary has stopped. */
inline replace_primary() {
#if REPLICAS == 0 && !defined(OLD_PRIMARY_LIVES)
    for (i : 0 .. N - 1) { if :: i != s && primary[i] -> step_down(i) :: else fi }
#endif
    skip
}

inline attach(p) {
    changed[p] = (changed[p] & RECOUNTING -> changed[p] & ~(ATTACHMENTS | RECOUNTING) : changed[p] | ATTACHMENTS)
}

#define MAY_FOLLOW(x, p) (x != p && primary[p])
inline follow(x, p) {
    if :: follows[x] != 1 + p -> step_down(x); attach(p); follows[x] = 1 + p :: else fi
}

#define SWAP(a, x, y) r = a[x]; a[x] = a[y]; a[y] = r
#define RANK(x) (((primary[x] * 2 + (follows[x] > 0)) * 8 + term[x]) * 4 + ttl[x])
#define PROGRESS(x) (((held[x] * 8 + valid[x]) * 4 + phase[x]) * 8 + age[x])

/* Only to have fewer states: number the servers and the clients in a fixed order. Traces are made without it. */
inline renumber() {
    for (i : 0 .. (N == 2 -> 0 : 2)) {
        s = i % 2; c = s + 1;
        if
        :: RANK(s) < RANK(c) ->
            SWAP(primary, s, c); SWAP(key, s, c); SWAP(ttl, s, c); SWAP(term, s, c);
            SWAP(changed, s, c); SWAP(follows, s, c);
            for (j : 0 .. N - 1) {
                if :: follows[j] == 1 + s -> follows[j] = 1 + c :: follows[j] == 1 + c -> follows[j] = 1 + s :: else fi
            }
            for (j : 0 .. 1) {
                if :: phase[j] >= EXECUTED && (at[j] == s || at[j] == c) -> at[j] = s + c - at[j] :: else fi
            }
        :: else
        fi
    }
    if
    :: PROGRESS(0) < PROGRESS(1) ->
        SWAP(held, 0, 1); SWAP(overtaken, 0, 1); SWAP(valid, 0, 1); SWAP(phase, 0, 1);
        SWAP(at, 0, 1); SWAP(age, 0, 1); SWAP(lease, 0, 1);
        for (j : 0 .. N - 1) { if :: key[j] == 1 || key[j] == 2 -> key[j] = 3 - key[j] :: else fi }
    :: else
    fi
}

/* Only to have fewer states: erase what can no longer have an effect. */
#if REPLICAS == 0 || OTHER_REPLICAS == 0 || defined(RESET_STATISTICS)
#define FINAL RUN_ID
#else
#define FINAL (RUN_ID | REPLICATION_ID | (changed[i] & RECOUNTING -> 0 : ATTACHMENTS))
#endif
inline forget() {
    for (i : 0 .. N - 1) {
        if :: term[i] == 0 || DIFFERS(i, FINAL) -> term[i] = 0; changed[i] = changed[i] & SECOND_ID :: else fi;
#if REPLICAS > 0 /* it only ends other clients' terms sooner */
        changed[i] = changed[i] & ~SECOND_ID;
#endif
#if REPLICAS > 0 && !defined(NO_WAIT_FOR_GRANTS) && !defined(NO_WAIT_FOR_RENEWALS) && !defined(PUSH_GRANTS) && \
    !defined(BARRIER_ELSEWHERE) && !defined(RESET_STATISTICS) && !defined(KEPT_TERM_RECORDS_ATTACHMENTS) && !(IGNORED)
        /* No record, and any from before an attachment or a promotion, are replaced by the worst of them. */
        if
        :: primary[i] && (term[i] == 0 || (changed[i] & (ATTACHMENTS | ROLE_CHANGES))) ->
            term[i] = 1 + OLD; changed[i] = ATTACHMENTS
        :: else
        fi;
        /* A primary without a replica confirms nothing more in this term. Any key is the worst case. */
        r = 0;
        for (j : 0 .. N - 1) { r = r || follows[j] == 1 + i }
        if
        :: primary[i] && !r ->
            key[i] = STALE; ttl[i] = 0;
            for (j : 0 .. 1) { r = r || (at[j] == i && phase[j] >= EXECUTED) }
            if :: !r -> term[i] = 1 + OLD :: else fi
        :: else
        fi
#endif
    }
#ifdef SYMMETRY
    renumber();
#endif
    c = 0; s = 0; r = 0; i = 0; j = 0
}

init {
    primary[0] = 1;
#ifdef ONE_FAILOVER /* a weaker adversary, for mutants whose search would otherwise be too long */
    d_step { printf("server 1 is promoted\n"); s = 1; start_as_primary(PROMOTED); forget() }
#endif
    do
    :: atomic {
        if
        /* ---- time ---- */
        :: d_step {
            printf("tick\n");
            for (i : 0 .. N - 1) {
                if :: ttl[i] == 1 -> key[i] = 0 :: else fi;
                if :: ttl[i] > 0 -> ttl[i]-- :: else fi;
                if :: term[i] > 0 && term[i] <= OLD -> term[i]++ :: else fi
            }
            for (i : 0 .. 1) {
                if :: valid[i] > 0 -> valid[i]-- :: else fi;
                if :: phase[i] != IDLE -> age[i]++ :: else fi;
                if :: age[i] >= CAP -> drop(i) :: else fi /* its reply would be worth nothing */
            }
            skip
        }

        /* ---- servers ---- */
        :: any_server(s);
            if
#ifndef ONE_FAILOVER
            :: d_step { printf("server %d is promoted\n", s); start_as_primary(PROMOTED); replace_primary() }
            :: d_step {
                printf("server %d restarts, and is the primary\n", s); start_as_primary(RESTARTED); replace_primary()
            }
            :: d_step { printf("server %d is demoted, or loses its link\n", s); step_down(s); skip }
            :: d_step { primary[s] -> printf("FLUSHALL on %d\n", s); key[s] = 0; ttl[s] = 0; term[s] = 0 }
#endif
#ifdef OLD_PRIMARY_RESTARTS
            :: d_step { printf("former primary %d restarts\n", s); start_as_primary(RESTARTED); skip }
#endif
            :: d_step { primary[s] -> printf("a backup attaches to %d\n", s); attach(s) }
#ifndef STABLE_BACKLOG
            :: d_step {
                primary[s] -> printf("server %d creates or frees its backlog\n", s);
                changed[s] = (changed[s] | REPLICATION_ID) & ~SECOND_ID
            }
#endif
#ifdef RESET_STATISTICS /* the worst record has no role change and one attachment */
            :: d_step {
                primary[s] -> printf("CONFIG RESETSTAT on %d\n", s);
                changed[s] = (changed[s] | ATTACHMENTS | RECOUNTING) & ~ROLE_CHANGES
            }
#endif
#if REPLICAS > 0
            :: any_server(r);
                d_step { if :: MAY_FOLLOW(s, r) -> printf("server %d follows %d\n", s, r); follow(s, r) :: else fi }
#endif
            /* The TERM of a client of another key. */
            :: d_step { primary[s] -> run_term(s, REPLICAS) }
#if OTHER_REPLICAS != REPLICAS
            :: d_step { primary[s] -> run_term(s, OTHER_REPLICAS) }
#endif
            /* The queue grants the key to a waiter, and pushes. */
            :: primary[s] && key[s] == 0 -> any_client(); if :: r = SHORT :: r = LONG fi;
                d_step {
                    if
                    :: !held[c] -> key[s] = c + 1; ttl[s] = r; printf("server %d pushes a grant to client %d\n", s, c);
#ifdef PUSH_GRANTS
                        if :: term[s] > GRACE -> r = MIN(r, CAP); confirm(r) :: else fi
#endif
                    :: else
                    fi
                }
            fi

        /* ---- clients ---- */
        :: any_client();
            if
            :: d_step { /* A dead token's key may vanish at any time, which is no different from a free key. */
                printf("client %d releases, gives up, or sees that its lease is over\n", c);
                drop(c); held[c] = 0; valid[c] = 0; overtaken[c] = 0;
                for (i : 0 .. N - 1) { if :: key[i] == c + 1 -> key[i] = 0; ttl[i] = 0 :: else fi }
                skip
            }
            :: d_step { phase[c] != IDLE -> printf("client %d gets no reply\n", c); drop(c) }
            :: d_step { phase[c] == IDLE && MAY_SEND -> phase[c] = SENT; printf("client %d sends (held: %d)\n", c, held[c]) }
            /* TRY, JOIN, STAY, RENEW or extend() with a short or a long TTL; or CHECK, which asks for none. */
            :: phase[c] == SENT -> any_server(s); if :: r = SHORT :: r = LONG :: held[c] -> r = 0 fi;
#ifdef BARRIER_ELSEWHERE
                any_server(j);
#else
                j = s;
#endif
                d_step {
                    if
                    :: primary[s] && (key[s] == c + 1 || key[s] == STALE || (key[s] == 0 && !held[c])) ->
                        key[s] = c + 1; ttl[s] = MAX(MAX(ttl[s], r), 1);
                        lease[c] = MIN((r > 0 -> r : ttl[s]), CAP);
                        printf("server %d grants or renews for client %d, TTL %d\n", s, c, ttl[s]);
                        at[c] = j; phase[c] = (NEEDS_WAIT -> EXECUTED : ACKNOWLEDGED)
                    :: else
                    fi
                }
            :: phase[c] == EXECUTED -> any_server(r); /* P1: WAIT */
                d_step {
                    s = at[c];
                    if
                    :: MAY_FOLLOW(r, s) -> printf("server %d follows %d and acknowledges for client %d\n", r, s, c);
                        follow(r, s); phase[c] = ACKNOWLEDGED
                    :: else
                    fi
                }
            :: d_step { /* TERM */
                phase[c] == ACKNOWLEDGED -> s = at[c];
                if :: primary[s] -> run_term(s, REPLICAS) :: else fi;
                if
                :: primary[s] && (RENEWAL_COUNTS || GRANT_COUNTS) ->
                    printf("the reply to client %d counts\n", c); confirm(lease[c] - age[c])
                :: else
                fi;
                drop(c)
            }
            fi
        fi;
        d_step { forget() }
    }
    od
}
