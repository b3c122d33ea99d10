/* list.h - intrusive, circular, doubly linked lists. A list is a ring through its head, and an unlinked node
 * points to itself. Nothing is allocated and nothing can fail; the enclosing structs own the memory. */
#ifndef ARL_LIST_H
#define ARL_LIST_H

#include <stdbool.h>
#include <stddef.h>

struct arl_link {
    struct arl_link *prev;
    struct arl_link *next;
};

/* The struct of `type` whose field `member` is the link at `pointer`. */
#define ARL_OF(pointer, type, member) ((type *)(void *)((char *)(pointer) - offsetof(type, member)))

/* The struct of `type` whose field `link` is at `at`, a position in the list `head`; NULL at the list's
 * end. */
#define ARL_AT(type, at, head) ((at) != (head) ? ARL_OF(at, type, link) : NULL)

/* Iterates over a list of such structs. The current item may be removed. */
#define ARL_EACH(type, item, head)                                                                           \
    for (type *item = ARL_AT(type, (head)->next, head), *item##_next;                                        \
         item != NULL && (item##_next = ARL_AT(type, item->link.next, head), true); item = item##_next)

static inline void arl_link_init(struct arl_link *link)
{
    link->prev = link->next = link;
}

static inline bool arl_link_alone(const struct arl_link *link)
{
    return link->next == link;
}

static inline void arl_link_remove(struct arl_link *link)
{
    link->prev->next = link->next;
    link->next->prev = link->prev;
    arl_link_init(link);
}

/* Inserts the unlinked `link` before `place`. If `place` is the head, this appends it. */
static inline void arl_list_push(struct arl_link *place, struct arl_link *link)
{
    link->prev = place->prev;
    link->next = place;
    place->prev->next = link;
    place->prev = link;
}

/* Returns the first link, or NULL. */
static inline struct arl_link *arl_list_first(const struct arl_link *head)
{
    return arl_link_alone(head) ? NULL : head->next;
}

/* Removes and returns the first link; NULL if the list is empty. */
static inline struct arl_link *arl_list_pop(struct arl_link *head)
{
    struct arl_link *first = arl_list_first(head);
    if (first != NULL)
        arl_link_remove(first);
    return first;
}

#endif
