/* assertions.h - cmocka 1 or 2, with the headers that must precede it. */
#ifndef ASSERTIONS_H
#define ASSERTIONS_H

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

/* cmocka 2 deprecates assert_in_range, and cmocka 1 lacks its replacement. */
#ifndef assert_uint_in_range
#define assert_uint_in_range assert_in_range
#endif

#endif
