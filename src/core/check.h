/* check.h - asserts the invariants that hold after every input, once arl_next has returned ARL_TICK. A
 * violation aborts in debug builds, the tests, the simulator and the fuzzers. With NDEBUG, nothing is
 * compiled. */
#ifndef ARL_CHECK_H
#define ARL_CHECK_H

#include "data.h"

#ifdef NDEBUG
#define arl_check(engine) ((void)0)
#else
void arl_check(const struct arl_engine *engine);
#endif

#endif
